export function POST() {
  return new Response("receipt");
}
