export default { pageExtensions: ["mjs"], experimental: { cpus: 1 } };
