//! Proposes a name for each job of a crontab: its application, its program, and the words that tell it from similar jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;

use super::calls::{self, Call};
use super::is_in;
use super::name_words::{self, Argument};
use super::wrappers::file_name;

/// The programs that name a job only if it has no other one.
const MINOR_PROGRAMS: &str = "cat conda date echo logger nvm printf rvm touch workon";

/// The subcommands after which the next word says what the job does.
const VAGUE_VERBS: &str = "call cron exec image job r rake run runner runscript system task";

/// How many words may tell a job from similar ones.
const MAX_DIFFERENCES: usize = 3;

/// The longest name without its application and its number, in bytes.
const MAX_NAME: usize = 110;

/// A name, and the words that may be added to it.
pub(super) struct Proposal {
    name: String,
    spare: Vec<String>,
}

impl Proposal {
    /// Returns the proposal for a `command` with these `variables`, which `user` runs.
    pub(super) fn new(command: &str, variables: &BTreeMap<&str, &OsStr>, user: Option<&str>) -> Self {
        let calls = calls::parse_with(command, variables);
        let is_work = |call: &Call| !call.is_set_up() && !call.is_test() && program_word(call).is_some();
        let is_minor = |call: &Call| call.program().is_some_and(|program| is_in(MINOR_PROGRAMS, file_name(program)));
        let main = calls.iter().position(|call| is_work(call) && !is_minor(call)).or(calls.iter().position(is_work));
        let (before, after) = calls.split_at(main.map_or(calls.len(), |main| main + 1));
        let candidates = directories(before, name_words::of_application);
        let application = candidates.iter().find(|word| !name_words::is_vague(word)).or(candidates.first());

        let mut proposal = Self { name: String::new(), spare: Vec::new() };
        if let Some(main) = main {
            proposal.describe(&calls[main], application.is_none());
        } else {
            // The line has only code, a container, or calls that prepare something.
            let word = |call: &Call| name_words::of_program(call.container.as_ref().unwrap_or(&call.words[0]));
            proposal.add(&calls.last().and_then(word).unwrap_or("job".into()));
        }
        if let Some(application) = application.filter(|word| !proposal.has(word)) {
            proposal.name = format!("{application}-{}", proposal.name);
        }
        for call in after.iter().filter(|call| is_work(call)) {
            proposal.spare.extend(program_word(call));
            proposal.spare.extend(arguments(call).into_iter().map(Argument::into_word));
        }
        proposal.spare.extend(directories(before, name_words::of_directories));
        proposal
            .spare
            .extend(before.iter().flat_map(|call| &call.words).filter_map(|word| name_words::of_setting(word)));
        proposal.spare.extend(before.iter().flat_map(|call| &call.words).filter_map(|it| name_words::of_variable(it)));
        proposal.spare.extend(user.and_then(name_words::of_program));
        proposal.spare.extend(calls.iter().flat_map(|call| &call.files).flat_map(|file| name_words::of_path(file)));
        proposal
    }

    /// Adds the program of a call with its subcommand. A tool without either an application or a subcommand gets its object.
    fn describe(&mut self, call: &Call, needs_object: bool) {
        self.add(&program_word(call).unwrap_or_default());
        let arguments = arguments(call);
        let mut needs_verb = true;
        let mut needs_object = needs_object;
        for argument in &arguments {
            match argument {
                Argument::Verb(verb) if needs_verb => {
                    self.add(verb);
                    needs_verb = is_in(VAGUE_VERBS, verb);
                    needs_object = false;
                }
                Argument::Object(object) if needs_object => {
                    self.add(object);
                    break;
                }
                _ => {}
            }
        }
        self.spare.extend(arguments.into_iter().map(Argument::into_word));
    }

    fn has(&self, word: &str) -> bool {
        let parts = |text: &str| format!("-{}-", text.to_lowercase().replace(['_', '.', ':'], "-"));
        parts(&self.name).contains(&parts(word))
    }

    fn add(&mut self, word: &str) {
        if self.name.is_empty() {
            self.name = word.into();
        } else if !self.has(word) && self.name.len() + word.len() < MAX_NAME {
            self.name = format!("{}-{word}", self.name);
        }
    }
}

/// Adds to equal names the first words in which their lines differ. Returns the names, of which some may still be equal.
pub(super) fn tell_apart(mut proposals: Vec<Proposal>) -> Vec<String> {
    for _ in 0..MAX_DIFFERENCES {
        let mut groups: BTreeMap<String, Vec<&mut Proposal>> = BTreeMap::new();
        for proposal in &mut proposals {
            groups.entry(proposal.name.clone()).or_default().push(proposal);
        }
        for group in groups.into_values().filter(|group| group.len() > 1) {
            let sets = group.iter().map(|proposal| proposal.spare.iter().cloned().collect::<BTreeSet<_>>());
            let common = sets.reduce(|common, set| &common & &set).unwrap_or_default();
            for proposal in group {
                let word = proposal.spare.iter().find(|word| !common.contains(*word) && !proposal.has(word)).cloned();
                word.inspect(|word| proposal.add(word));
            }
        }
    }
    proposals.into_iter().map(|proposal| proposal.name).collect()
}

fn program_word(call: &Call) -> Option<String> {
    name_words::of_program(call.program()?)
}

fn arguments(call: &Call) -> Vec<Argument> {
    name_words::of_arguments(call.program().unwrap_or_default(), call.arguments())
}

/// Returns the words that may name the application of the last of these calls, from the most likely one on.
fn directories(calls: &[Call], words_of: fn(&str) -> Vec<String>) -> Vec<String> {
    let of_program = calls.last().and_then(|call| Some(call.program()?.rsplit_once('/')?.0));
    let containers = calls.iter().filter_map(|call| call.container.as_deref()?.split(':').next());
    let paths = containers.chain(of_program).chain(calls.iter().filter_map(Call::directory));
    let mut words: Vec<String> = paths.flat_map(words_of).collect();
    words.reverse();
    words
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{Proposal, tell_apart};

    fn names(commands: &[&str]) -> String {
        let variables = BTreeMap::from([("RUN", "php /srv/shop/artisan".as_ref()), ("WORD", "sesame".as_ref())]);
        tell_apart(commands.iter().map(|command| Proposal::new(command, &variables, None)).collect()).join(" ")
    }

    #[test]
    fn a_name_has_the_application_and_the_work_behind_all_wrappers() {
        for (command, name) in [
            ("cd /srv/shop && ./import && ./report", "shop-import"),
            ("cd /var/www/shop/current && php8.2 artisan schedule:run >>/dev/null 2>&1", "shop-artisan-schedule:run"),
            ("/usr/bin/php -d a=b /srv/blog-1.2/releases/abc/artisan schedule:run", "blog-artisan-schedule:run"),
            ("bash -l -c 'cd /srv/shop/app && A=b bundle exec rake db:tidy --silent'", "shop-rake-db:tidy"),
            ("flock -w 5 /run/a.lock nice -n 9 run-one python3 manage.py clear_sessions", "manage-clear_sessions"),
            ("flock -n /run/a.lock -c 'timeout 1h sudo -u web /usr/local/bin/tidy-v2.sh'", "tidy"),
            ("docker exec -u www cloud php occ files:scan --all", "cloud-occ-files:scan"),
            ("test -x /usr/bin/a || ( cd / && run-parts --report /etc/cron.daily )", "run-parts-cron.daily"),
            ("perl -e 'sleep 9' && echo begin && fail2ban-client -q reload", "fail2ban-client-reload"),
            ("/home/me/src/shop/scripts/mail/send.sh", "shop-send"),
            ("cd /srv/shop && docker compose run --rm importer", "shop-importer"),
            ("env - `cat /etc/environment` $(which php) -q tidy.php", "tidy"),
            ("with-env bash -c 'cd /srv/shop; rvm use 3 && rake tidy'", "shop-rake-tidy"),
            ("cd /var/www/shop24.de/laravel && /opt/route53-update.sh", "shop-route-update"),
            ("wget https://blog.example.co.uk/cron.php", "wget-example"),
            ("$RUN mail:send", "shop-artisan-mail:send"),
            ("$SHOP_HOME/bin/push.sh", "shop-push"),
            ("mysqldump -u root shop", "mysqldump-shop"),
            ("python3 -c 'print(1)'", "python"),
            ("$(", "job"),
        ] {
            assert_eq!(names(&[command]), name);
        }
    }

    #[test]
    fn similar_lines_get_the_words_in_which_they_differ() {
        for (commands, expected) in [
            (&["dump db shop 1", "dump db blog 2"][..], "dump-db-shop dump-db-blog"),
            (&["dump -z", "dump -z --full", "dump -z --type=log"], "dump dump-full dump-log"),
            (&["curl -s http://localhost/api/mail", "curl -s http://localhost/api/tidy.php"], "curl-mail curl-tidy"),
            (&["task 1 >/var/log/mail.log", "task 2 >/var/log/tidy.log"], "task-mail task-tidy"),
            (&["QUEUE=mail work && ping", "QUEUE=bill work && ping"], "work-mail work-bill"),
        ] {
            assert_eq!(names(commands), expected);
        }
    }

    #[test]
    fn no_name_has_a_word_that_may_be_a_secret() {
        for command in [
            "push -p sesame",
            "push -psesame",
            "push --word sesame --pin=sesame",
            "push token sesame",
            "push root sesame shop",
            "push --key-name sesame",
            "WORD=sesame push $WORD",
            "echo sesame | push",
            "push scott/sesame -p abc/sesame example.org/hook/sesame ntfy.sh/sesame",
            "push me%word sesame",
            "push sesame42 SeSaMe xsesamekqzhtw secretsesame",
            "push https://me:sesame@example.org/ redis://:sesame/@host",
            "push 'https://example.org/?word=sesame' https://example.org/hook/sesame https://hc-ping.com/sesame",
        ] {
            assert!(!names(&[command, "push", "push root other blog"]).to_lowercase().contains("sesame"), "{command}");
        }
    }
}
