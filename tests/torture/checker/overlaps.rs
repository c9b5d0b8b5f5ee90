//! Finds the holders that have exceeded the capacity of their key.

/// The time in which a holder relied on `share` of a key's capacity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage<T> {
    pub(crate) start: T,
    pub(crate) end: T,
    pub(crate) share: u16,
}

/// Returns the index of each usage that did not fit beside the earlier ones, after that of the earlier one that ends last.
pub(crate) fn overlaps<T: Copy + Ord>(usages: &[Usage<T>], capacity: u16) -> Vec<(usize, usize)> {
    // A lease that was over when it was granted had no holder.
    let mut order =
        Vec::from_iter((0..usages.len()).filter(|&it| usages[it].start < usages[it].end));
    order.sort_by_key(|&it| usages[it].start);
    let (mut holders, mut found) = (Vec::<usize>::new(), Vec::new());
    for index in order {
        holders.retain(|&it| usages[it].end > usages[index].start);
        let rival = holders.iter().copied().max_by_key(|&it| usages[it].end);
        holders.push(index);
        let in_use: u32 = holders.iter().map(|&it| u32::from(usages[it].share)).sum();
        found.extend(
            rival
                .filter(|_| in_use > capacity.into())
                .map(|it| (it, index)),
        );
    }
    found
}

#[test]
fn only_a_usage_beyond_the_capacity_is_an_overlap() {
    let usages = [
        (0, 10, 1),
        (2, 6, 1),
        (6, 8, 1),
        (7, 7, 2),
        (7, 9, 1),
        (10, 12, 2),
    ]
    .map(|(start, end, share)| Usage { start, end, share });
    assert_eq!(overlaps(&usages, 3), []);
    assert_eq!(overlaps(&usages, 2), [(0, 4)]);
    assert_eq!(overlaps(&usages[..3], 1), [(0, 1), (0, 2)]);
}
