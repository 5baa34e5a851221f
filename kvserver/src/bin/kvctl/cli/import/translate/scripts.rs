//! The scripts that express commands whose effect depends on the data.

/// For `HSETEX` with `KEEPTTL`. The arguments are a field and its value.
pub const SET_FIELD_KEEPING_TTL: &str = "\
local at = redis.call('HPEXPIRETIME', KEYS[1], 'FIELDS', 1, ARGV[1])[1]
redis.call('HSET', KEYS[1], ARGV[1], ARGV[2])
if at > 0 then
  redis.call('HPEXPIREAT', KEYS[1], string.format('%.0f', at), 'FIELDS', 1, ARGV[1])
end";

/// The arguments are an id, the policy for references, and for `XACKDEL` a group.
pub const DELETE_ENTRY: &str = "\
local key, id, policy = KEYS[1], ARGV[1], ARGV[2]
if ARGV[3] and redis.call('XACK', key, ARGV[3], id) == 0 then return end
for _, group in ipairs(policy ~= 'KEEPREF' and redis.call('XINFO', 'GROUPS', key) or {}) do
  local name, delivered = group[2], group[8]
  if policy == 'DELREF' then
    redis.call('XACK', key, name, id)
  elseif #redis.call('XPENDING', key, name, id, id, 1) > 0
      or #redis.call('XRANGE', key, id, delivered, 'COUNT', 1) == 0 then
    return
  end
end
redis.call('XDEL', key, id)";

/// The arguments are those of an `XCLAIM` after its key. Redis 7.0 sends only that for a delivery,
/// and it does not count the entry as read.
pub const DELIVER_ENTRY: &str = "\
local key, name, consumer, id = KEYS[1], ARGV[1], ARGV[2], ARGV[4]
for _, group in ipairs(redis.call('XINFO', 'GROUPS', key)) do
  if group[2] == name and group[8] ~= id then
    local following = redis.call('XRANGE', key, '(' .. group[8], id, 'COUNT', 1)[1]
    if following and following[1] == id then
      redis.call('XREADGROUP', 'GROUP', name, consumer, 'COUNT', 1, 'NOACK', 'STREAMS', key, '>')
    end
  end
end
redis.call('XCLAIM', key, unpack(ARGV))";

/// The arguments are `RENAME` or `COPY` and its options. A source that is absent was a module's,
/// and has replaced the destination.
pub const MOVE_UNLESS_OMITTED: &str = "\
if redis.call('EXISTS', KEYS[1]) == 1 then
  return redis.call(ARGV[1], KEYS[1], KEYS[2], unpack(ARGV, 2))
end
for at, option in ipairs(ARGV) do
  if option:upper() == 'DB' then redis.call('SELECT', ARGV[at + 1]) end
end
redis.call('DEL', KEYS[2])";

/// For `XNACK`. The arguments are a group, an id, the mode, `FORCE` or an empty string, and
/// possibly a count of deliveries.
pub const RELEASE_ENTRY: &str = "\
local key, group, id, mode, count = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[5]
local pending = redis.call('XPENDING', key, group, id, id, 1)[1]
if not pending and ARGV[4] ~= 'FORCE' then return end
if not count and mode == 'FATAL' then count = '9223372036854775807' end
if not count and not pending then count = 0 end
if not count and mode == 'SILENT' then
  count = string.format('%.0f', math.min(math.max(pending[4] - 1, 0), 2 ^ 62))
end
local options = count and { 'RETRYCOUNT', count } or {}
redis.call('XCLAIM', key, group, '', 0, id, 'TIME', 0, 'FORCE', 'JUSTID', unpack(options))";
