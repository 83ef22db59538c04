<form method="post" action="/bookings">
    @csrf
    <input type="hidden" name="idempotency_key" value="{{ Str::uuid() }}">
    <input name="seat" value="7">
    <button>Book</button>
</form>
