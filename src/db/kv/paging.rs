//! Iterates over data that is read one page at a time, so that memory stays bounded.

use std::io;

const PAGE_SIZE: usize = 1000;

/// Yields the items of all pages. `read` gets the previous page's last item and a limit, and returns
/// fewer items only at the end. Pages can be from different states. An error ends the iteration.
pub(crate) fn paged<T: Clone>(
    mut read: impl FnMut(Option<&T>, usize) -> io::Result<Vec<T>>,
) -> impl Iterator<Item = io::Result<T>> {
    let (mut page, mut next) = (Vec::new().into_iter(), Some(None));
    std::iter::from_fn(move || {
        if page.len() == 0 {
            let items = match read(next.take()?.as_ref(), PAGE_SIZE) {
                Ok(items) => items,
                Err(error) => return Some(Err(error)),
            };
            next = items.get(PAGE_SIZE - 1).cloned().map(Some);
            page = items.into_iter();
        }
        page.next().map(Ok)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yields_each_item_once_and_ends_at_an_error() {
        for count in [0, 1, PAGE_SIZE - 1, PAGE_SIZE, 2 * PAGE_SIZE + 1] {
            let read = |last: Option<&usize>, limit| {
                Ok((last.map_or(0, |last| last + 1)..count)
                    .take(limit)
                    .collect())
            };
            assert!(paged(read).map(Result::unwrap).eq(0..count));
        }
        assert_eq!(
            paged::<u8>(|_, _| Err(io::Error::other("failed"))).count(),
            1
        );
    }
}
