//! Delta debugging: which of a run's faults does its failure need?

/// Leave out all `items`, then halves of them, and so on down to single ones, as long as the rest still `fails`.
pub fn fewest<T: Clone>(mut items: Vec<T>, mut fails: impl FnMut(&[T]) -> bool) -> Vec<T> {
    if items.is_empty() || fails(&[]) {
        return Vec::new();
    }
    let mut size = items.len();
    while size > 1 {
        size = size.div_ceil(2);
        // Later ones go first, which leaves the run up to them as it was.
        let mut end = items.len();
        while end > 0 {
            let start = end.saturating_sub(size);
            let rest = [&items[..start], &items[end..]].concat();
            if !rest.is_empty() && fails(&rest) {
                items = rest;
            }
            end = start;
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_items_that_a_failure_needs_are_left() {
        for needed in [&[][..], &[0], &[19], &[3, 4], &[2, 11, 17]] {
            let mut runs = 0;
            let left = fewest((0..20).collect(), |rest| {
                runs += 1;
                needed.iter().all(|item| rest.contains(item))
            });
            assert_eq!(left, needed);
            assert!(runs <= 1 + 10 * needed.len(), "{runs} runs for {needed:?}");
        }
    }
}
