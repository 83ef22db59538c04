package oncegate

import (
	"database/sql"
	"errors"
)

// storedForm takes a pointer to a step's result, and returns the value to encode.
func storedForm(pointer any) any {
	if result, isExec := pointer.(*sql.Result); isExec && *result != nil {
		return execResult{ifReported((*result).LastInsertId), ifReported((*result).RowsAffected)}
	}
	return pointer
}

func decodeResult[T any](encoded []byte) (value T, err error) {
	if result, isExec := any(&value).(*sql.Result); isExec && string(encoded) != "null" {
		*result = &execResult{}
	}
	if err = unmarshal(encoded, &value); err == nil {
		restoreHiddenKeys(&value, encoded)
	}
	return value, err
}

// execResult is a recorded [sql.Result], so that work can end with "return tx.Exec(…)".
type execResult struct {
	ID   *int64 `json:"last_insert_id"`
	Rows *int64 `json:"rows_affected"`
}

func (r execResult) LastInsertId() (int64, error) { return reported(r.ID) }
func (r execResult) RowsAffected() (int64, error) { return reported(r.Rows) }

func ifReported(read func() (int64, error)) *int64 {
	number, err := read()
	if err != nil {
		return nil
	}
	return &number
}

func reported(number *int64) (int64, error) {
	if number == nil {
		return 0, errors.New("the database driver did not report this number")
	}
	return *number, nil
}
