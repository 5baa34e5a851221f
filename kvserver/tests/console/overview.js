// The overview of a cluster that is too large to start in a test, with a replica in every state.

const PARTITIONS = 64;
const PARTITION_BYTES = 3 << 28;

/** Returns 64 partitions on three racks of eight nodes, and on a standby site of six. */
export function largeOverview() {
  const partitions = Array.from({ length: PARTITIONS }, (_, at) => {
    const voters = [0, 1, 2].map((rack) => 1 + 8 * rack + ((at + rack * (at >> 3)) % 8));
    const learners = [0, 2, 4].map((step) => 25 + ((at + step) % 6));
    return {
      partition: {
        group: PARTITIONS + at,
        scope: { slots: { database: 0, first: 256 * at, last: 256 * at + 255 } },
      },
      leader: voters[at % 3],
      keys: 1000,
      bytes: PARTITION_BYTES,
      replicas_wanted: 3,
      replicas_up: voters.includes(12) ? 2 : 3,
      seats: [...voters, ...learners].map((node) => ({
        node,
        state: "settled",
        is_pinned: at === 5 && node === voters[0],
        is_voter: voters.includes(node),
        is_up: node !== 12,
        transfer: null,
      })),
    };
  });
  for (const view of partitions) if (view.leader === 12) view.leader = view.seats[0].node;
  partitions[19].leader = null;
  const transfer = { to: 7, sent_bytes: PARTITION_BYTES / 4, total_bytes: PARTITION_BYTES };
  partitions[1].seats[0].state = "leaving";
  partitions[1].seats.push({ node: 7, state: "joining", is_up: false, transfer });

  const nodes = Array.from({ length: 30 }, (_, at) => {
    const id = at + 1;
    const own = partitions.filter(({ seats }) => seats.some(({ node }) => node === id));
    return {
      id,
      state: id === 12 ? "down" : "up",
      is_draining: id === 2,
      votes_in_root: [1, 9, 17].includes(id),
      rack: id > 24 ? null : "abc"[at >> 3],
      site: id > 24 ? "west" : "east",
      is_standby: id > 24,
      weight: 100,
      replicas: own.length,
      leaders: own.filter(({ leader }) => leader === id).length,
      bytes: own.length * PARTITION_BYTES,
      capacity_bytes: null,
    };
  });
  const step = { kind: "move", from: 2, to: 3, bytes: PARTITION_BYTES, action: "" };
  const steps = partitions
    .slice(2, 25)
    .map(({ partition: { group } }) => ({ ...step, group, reason: "node 2 is draining" }));
  return { balancer: 1, is_paused: false, nodes, partitions, steps, obstacles: ["node 5 is full"] };
}
