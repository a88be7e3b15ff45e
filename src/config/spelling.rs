//! Suggests a known word for a misspelled one.

/// Returns the known word that `word` may be a misspelling of.
pub fn nearest<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let distance = |known: &&str| strsim::osa_distance(word, known);
    // If more than a third of the letters differ, it is another word.
    known.min_by_key(distance).filter(|known| distance(known) <= (word.chars().count() / 3).max(1))
}
