//! Keeps passwords out of the messages of servers, which may repeat a part of a request.
//!
//! A message may also contain a password by chance. To hide such an occurrence would reveal the password, because
//! readers know the usual messages. So only a message that seems to repeat the password is hidden, and then all of it.

/// The text that replaces a message.
const WITHHELD: &str = "(words that contain the password)";

/// The length from which a password is not a part of another word by chance.
const LONG: usize = 8;

/// The words of the messages with which servers refuse a login or a request, whatever the password is.
const USUAL_WORDS: &str = "access account acl any are args auth authentication authorization called check client \
    command configuration configured connect connection connections correct create database default denied disabled \
    does empty encryption entry err error etcdserver exist expired failed for has host id insert invalid is key \
    localhost locked login many mysql name no noauth noperm not of or pair password permission permissions pg_hba \
    publish required role run sasl schema select server ssl subscription sure table the this to token too unknown update \
    user username using violation without wrongpass yes you your";

/// Returns a server's message, or a placeholder if it repeats one of the `passwords`.
///
/// `names` are those of the user, the database and the like. Messages contain them anyway.
pub(in crate::store) fn without<'a>(
    message: &str,
    passwords: impl IntoIterator<Item = &'a str>,
    names: &[&str],
) -> String {
    let is_usual = |password: &str| {
        names.iter().any(|name| *name == password || password.len() >= LONG && name.contains(password))
            || USUAL_WORDS.split(' ').any(|word| word.eq_ignore_ascii_case(password))
    };
    let is_repeated = |password: &str| !password.is_empty() && !is_usual(password) && stands_in(message, password);
    if passwords.into_iter().any(is_repeated) { WITHHELD } else { message }.to_owned()
}

/// Returns whether a message contains a long password anywhere, or a short one as a word of its own.
fn stands_in(message: &str, password: &str) -> bool {
    message.match_indices(password).any(|(start, _)| {
        let (before, after) = (&message[..start], &message[start + password.len()..]);
        password.len() >= LONG || !(continues_word(before.chars().rev()) || continues_word(after.chars()))
    })
}

/// Returns whether the characters next to a text make it a part of a longer word or of an address.
fn continues_word(mut neighbours: impl Iterator<Item = char>) -> bool {
    let next = neighbours.next().and_then(|next| if next == '.' { neighbours.next() } else { Some(next) });
    next.is_some_and(|next| next.is_alphanumeric() || next == '_')
}

#[cfg(test)]
mod tests {
    use super::{WITHHELD, without};

    #[test]
    fn a_message_is_hidden_only_if_it_repeats_the_password() {
        let usual = "Access denied for user 'bob'@'10.0.0.1' (using password: YES)";
        for password in ["", "p", "1", "ss", "pass", "password", "YES", "bob", "denied"] {
            assert_eq!(without(usual, [password], &["bob"]), usual, "{password}");
        }
        for (message, password) in
            [("what is 'p'?", "p"), ("bad secret.", "secret"), ("AUTHlong-s3cretX", "long-s3cret")]
        {
            assert_eq!(without(message, ["other", password], &["bob"]), WITHHELD, "{password}");
        }
    }
}
