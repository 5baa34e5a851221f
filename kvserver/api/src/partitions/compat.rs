//! The released names of renamed items. They are re-exports, so that variants can be imported.

pub use super::layout::{
    Assignment as Seat, AssignmentState as SeatState,
    incarnation_of_assignment as incarnation_of_seat,
};
pub use super::overview::AssignmentView as SeatView;

#[cfg(test)]
mod tests {
    use crate::partitions::SeatState::Settled;
    use crate::partitions::{Assignment, GroupId, Layout, Seat, SeatView, incarnation_of_seat};

    #[test]
    #[expect(deprecated, reason = "it tests the released names")]
    fn released_names_of_assignments_work() {
        let own = Seat { node: 1, epoch: 0, state: Settled, is_pinned: false };
        let layout = Layout { groups: [(GroupId::ROOT, vec![own])].into(), ..Layout::default() };
        assert_eq!(
            layout.seats(GroupId::ROOT, GroupId::ROOT),
            Some(&[Assignment::founding(1)][..])
        );
        assert_eq!(incarnation_of_seat(10, 7), 17);
        let _: Option<SeatView> = None;
    }
}
