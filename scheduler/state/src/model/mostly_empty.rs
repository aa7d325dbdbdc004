//! Texts and lists that are empty for most of a million tasks.

use std::ops::Deref;

/// A text or a list that takes 8 bytes while it is empty, and not 16 as in a `Box`.
#[derive(Debug, PartialEq)]
pub struct MostlyEmpty<T: ?Sized>(
    /// `None` if there are no contents. The outer `Box` has no length beside its address.
    Option<Box<Box<T>>>,
);

impl<T: ?Sized> MostlyEmpty<T> {
    fn new(contents: Box<T>) -> Self {
        let is_empty = size_of_val(&*contents) == 0;
        Self((!is_empty).then(|| Box::new(contents)))
    }
}

impl<T: ?Sized> Default for MostlyEmpty<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: ?Sized> Clone for MostlyEmpty<T>
where
    Box<T>: Clone,
{
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: ?Sized> Deref for MostlyEmpty<T>
where
    for<'a> &'a T: Default,
{
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().map(|contents| &**contents).unwrap_or_default()
    }
}

impl<T> FromIterator<T> for MostlyEmpty<[T]> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::new(items.into_iter().collect())
    }
}

impl<T> From<Vec<T>> for MostlyEmpty<[T]> {
    fn from(items: Vec<T>) -> Self {
        Self::new(items.into())
    }
}

impl<T, const LENGTH: usize> From<[T; LENGTH]> for MostlyEmpty<[T]> {
    fn from(items: [T; LENGTH]) -> Self {
        Self::new(items.into())
    }
}

impl From<&str> for MostlyEmpty<str> {
    fn from(text: &str) -> Self {
        Self::new(text.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Task;

    /// With the two counters of its `Arc`. The allocator has blocks of this size, and the next larger ones have 256 bytes.
    #[test]
    fn a_task_takes_at_most_224_bytes_of_a_master() {
        assert!(size_of::<Task>() + 2 * size_of::<usize>() <= 224, "{}", size_of::<Task>());
    }

    #[test]
    fn empty_contents_take_no_memory_of_their_own() {
        assert_eq!([size_of::<MostlyEmpty<str>>(), size_of::<MostlyEmpty<[u8]>>()], [8, 8]);
        let (empty, text) = (MostlyEmpty::<str>::from(""), MostlyEmpty::<str>::from("text"));
        assert!(empty == MostlyEmpty::default() && empty.0.is_none() && empty.is_empty());
        assert_eq!((&*text, &*text.clone()), ("text", "text"));
        let (list, same): (MostlyEmpty<[u16]>, MostlyEmpty<[u16]>) = ((1..=3).collect(), [1, 2, 3].into());
        assert_eq!(list, same);
        assert_eq!(&*list, [1, 2, 3]);
    }
}
