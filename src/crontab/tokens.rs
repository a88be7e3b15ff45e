//! Splits a line of shell into words and operators. It expands nothing, and refuses nothing.

use std::mem;

/// The operators, each before those that are its prefix.
const OPERATORS: [&str; 17] =
    ["&>>", "<<<", "&&", "||", ";;", "|&", "&>", ">>", ">&", ">|", "<&", "&", "|", ";", "(", ")", "\n"];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// A word without its outer quotes.
    Word(String),
    /// An operator that makes the next word a file.
    Redirection,
    Operator(&'static str),
}

pub(super) fn split(mut text: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    loop {
        text = text.trim_start_matches([' ', '\t']);
        if text.is_empty() || text.starts_with('#') {
            return tokens;
        }
        let after_descriptor = text.trim_start_matches(|c: char| c.is_ascii_digit());
        if after_descriptor.starts_with(['<', '>']) {
            text = after_descriptor;
        }
        let operator = OPERATORS.into_iter().chain(["<", ">"]).find(|operator| text.starts_with(operator));
        // A test of arithmetic is one word.
        let Some(operator) = operator.filter(|_| !text.starts_with("((")) else {
            tokens.push(Token::Word(take_word(&mut text)));
            continue;
        };
        tokens.push(if operator.contains(['<', '>']) { Token::Redirection } else { Token::Operator(operator) });
        text = &text[operator.len()..];
    }
}

/// Removes the first word from a `text`, and returns it. A substitution stays as it is written.
fn take_word(text: &mut &str) -> String {
    let mut word = String::new();
    // The ends of the open quotes and substitutions.
    let mut ends = Vec::new();
    let mut is_escaped = false;
    let mut length = text.len();
    for (at, character) in text.char_indices() {
        let was_open = !ends.is_empty();
        match (ends.last().copied(), character) {
            _ if mem::take(&mut is_escaped) => {}
            (Some(end), _) if end == character => {
                ends.pop();
                if ends.is_empty() && "'\"".contains(end) {
                    continue;
                }
            }
            (Some('\''), _) | (Some('"'), '\'') => {}
            (_, '\\') => {
                is_escaped = true;
                continue;
            }
            (_, '\'' | '"') => {
                ends.push(character);
                if !was_open {
                    continue;
                }
            }
            (_, '`') => ends.push('`'),
            (end, '(') if at == 0 || word.ends_with('$') || end == Some(')') => ends.push(')'),
            (_, '{') if word.ends_with('$') => ends.push('}'),
            (None, ' ' | '\t' | '\n' | '&' | '|' | ';' | '(' | ')' | '<' | '>') => {
                length = at;
                break;
            }
            _ => {}
        }
        word.push(character);
    }
    *text = &text[length..];
    word
}

#[cfg(test)]
mod tests {
    use super::{Token, split};

    #[test]
    fn quotes_and_substitutions_hide_operators() {
        for (line, tokens) in [
            ("a&&b 2>&1|c # d", "a,&&,b,>,1,|,c"),
            (r#"a 'b; c' "it's" d\ e '\'"#, r"a,b; c,it's,d e,\"),
            (r#"[ "$(date "+%d" | cut -c1)" = ${A:-b c} ]"#, r#"[,$(date "+%d" | cut -c1),=,${A:-b c},]"#),
            ("sleep $(( (1+2) * 3 ));(b `c | d`)&>e", "sleep,$(( (1+2) * 3 )),;,(,b,`c | d`,),>,e"),
            ("a 'open; b", "a,open; b"),
        ] {
            let text = |token| match token {
                Token::Word(word) => word,
                Token::Redirection => ">".into(),
                Token::Operator(operator) => operator.into(),
            };
            assert_eq!(split(line).into_iter().map(text).collect::<Vec<_>>().join(","), tokens);
        }
    }
}
