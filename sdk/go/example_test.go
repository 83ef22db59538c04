package oncegate_test

import (
	"context"
	"fmt"

	"oncegate"
)

func ExampleExecute() {
	client := oncegate.NewInMemory()
	pay := func(_ context.Context, grant *oncegate.Grant) (string, error) {
		return fmt.Sprint("po_", grant.Fence), nil
	}
	for range 2 {
		outcome, err := oncegate.Execute(context.Background(), client, "payouts", 42, 1200, pay)
		fmt.Println(outcome.Value, outcome.Replayed, err)
	}
	// Output:
	// po_1 false <nil>
	// po_1 true <nil>
}
