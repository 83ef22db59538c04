import { revalidatePath } from "next/cache";
import { redirect } from "next/navigation";

export const dynamic = "force-dynamic";

/** @param {FormData} form */
async function book(form) {
  "use server";
  await fetch(process.env.EFFECT_URL, { method: "POST", body: form.get("seat") });
  if (form.get("seat") === "stay") revalidatePath("/");
  else redirect("/done");
}

export default function Form() {
  return (
    <form action={book}>
      <input type="hidden" name="idempotency_key" value={crypto.randomUUID()} />
      <input name="seat" defaultValue="7" />
      <button>Book</button>
    </form>
  );
}
