// Prints a line for each charge. usage: shop.cjs PORT
const { ApolloServer } = require("@apollo/server");
const { startStandaloneServer } = require("@apollo/server/standalone");

const typeDefs = "type Query { ready: Boolean } type Mutation { charge(order: String!): Boolean }";

function charge(_, { order }) {
  console.log(`charged ${order}`);
  return true;
}

const server = new ApolloServer({ typeDefs, resolvers: { Mutation: { charge } } });
startStandaloneServer(server, { listen: { host: "127.0.0.1", port: Number(process.argv[2]) } });
