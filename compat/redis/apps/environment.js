// The variables that tell a program how to connect. clients.py describes them.
const { MODE: mode, ADDRESSES, REDIS_USER, REDIS_PASSWORD, TLS } = process.env;
const addresses = ADDRESSES.split(",")
  .map((address) => address.split(":"))
  .map(([host, port]) => ({ host, port: Number(port) }));

module.exports = {
  mode,
  addresses,
  username: REDIS_USER || undefined,
  password: REDIS_PASSWORD || undefined,
  tls: TLS ? {} : undefined,
};
