import { redirect } from "next/navigation";

export function POST(request) {
  console.log(`charged ${request.headers.get("idempotency-key")}`);
  redirect("/receipt");
}
