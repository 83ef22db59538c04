export default function Done() {
  return <h1>Booked</h1>;
}
