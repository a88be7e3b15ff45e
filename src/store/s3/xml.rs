//! Reads the answers of S3 and of the services that provide its credentials.
//!
//! A proxy may answer in their place, with any text. So a text that is not XML has no elements, and is no error.

use std::borrow::Cow;

use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::{BytesStart, Event};

/// Returns whether an element with this name begins in `xml`.
pub(super) fn has_element(xml: &str, name: &str) -> bool {
    find_start(&mut reader(xml), name).is_some()
}

/// Returns the XML inside each element with this name, up to the first element that is damaged.
pub(super) fn elements<'a>(xml: &'a str, name: &'a str) -> impl Iterator<Item = Cow<'a, str>> {
    let mut reader = reader(xml);
    std::iter::from_fn(move || {
        let start = find_start(&mut reader, name)?;
        Some(reader.read_text(start.name()).ok()?.into_inner())
    })
}

/// Returns the text of the first element with this name. Text that a server has not escaped stays as it is.
pub(super) fn text(xml: &str, name: &str) -> Option<String> {
    let content = elements(xml, name).next()?;
    Some(unescape(&content).unwrap_or(Cow::Borrowed(&content)).into_owned())
}

fn reader(xml: &str) -> Reader<&[u8]> {
    let mut reader = Reader::from_str(xml);
    let config = reader.config_mut();
    config.expand_empty_elements = true;
    // Text that a server has not escaped must not hide the elements after it.
    config.allow_dangling_amp = true;
    config.allow_unmatched_ends = true;
    config.check_end_names = false;
    reader
}

fn find_start<'a>(reader: &mut Reader<&'a [u8]>, name: &str) -> Option<BytesStart<'a>> {
    loop {
        match reader.read_event().ok()? {
            Event::Start(start) if start.name().as_ref() == name => return Some(start),
            Event::Eof => return None,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{elements, has_element, text};

    const PAGE: &str = r#"<?xml version="1.0"?><List xmlns="x"><!-- <Key>no</Key> -->
        <Contents><Key>a</Key><ETag>&#34;1&quot;</ETag></Contents><Contents ><Key>b</Key><ETag/></Contents>
        <Next>x&amp;y</Next></List>"#;

    #[test]
    fn elements_are_found_at_any_depth_and_their_texts_are_unescaped() {
        let objects: Vec<_> = elements(PAGE, "Contents").map(|xml| (text(&xml, "Key"), text(&xml, "ETag"))).collect();
        assert_eq!(objects, [(Some("a".into()), Some("\"1\"".into())), (Some("b".into()), Some(String::new()))]);
        assert_eq!((text(PAGE, "Key"), text(PAGE, "Next")), (Some("a".into()), Some("x&y".into())));
    }

    #[test]
    fn an_element_that_is_cut_off_has_no_content() {
        let cut = PAGE.strip_suffix("</List>").expect("the page ends there");
        assert!(has_element(cut, "List") && elements(cut, "List").next().is_none());
    }

    #[test]
    fn text_that_is_not_escaped_is_read_and_hides_no_element() {
        let error = "<Error><Message>a & b, <id> is unknown</Message><Code>NoSuchKey</Code></Error>";
        assert_eq!(text(error, "Code").as_deref(), Some("NoSuchKey"));
        assert_eq!(text("<Next>a&b</Next>", "Next").as_deref(), Some("a&b"));
        assert_eq!(text("502 Bad Gateway", "Code"), None);
    }

    #[test]
    fn a_damaged_answer_causes_no_panic() {
        crate::damaged_input::check(&[PAGE.as_bytes()], |input| {
            elements(&String::from_utf8_lossy(input), "Contents").for_each(|xml| drop(text(&xml, "Key")));
        });
    }
}
