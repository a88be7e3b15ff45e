//! Suggests a known word for a misspelled one.

/// The length of the longest word that gets a suggestion, in bytes. A comparison takes the product of two lengths.
const MAX_WORD: usize = 256;

/// Returns the known word that `word` may be a misspelling of.
pub(crate) fn nearest<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    if word.len() > MAX_WORD {
        return None;
    }
    let distance = |known: &&str| strsim::osa_distance(word, known);
    // If more than a third of the letters differ, it is another word.
    known.min_by_key(distance).filter(|known| distance(known) <= (word.chars().count() / 3).max(1))
}

/// Returns the end of an error about an unknown word: the known word that is nearest, else all known words.
pub(super) fn hint<'a>(word: &str, known: impl Iterator<Item = &'a str> + Clone) -> String {
    match nearest(word, known.clone()) {
        Some(nearest) => format!("did you mean '{nearest}'?"),
        None => format!("known names are {}", known.map(|known| format!("'{known}'")).collect::<Vec<_>>().join(", ")),
    }
}
