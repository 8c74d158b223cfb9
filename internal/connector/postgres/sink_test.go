package postgres

import (
	"errors"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestClassifyWriteError(t *testing.T) {
	for e, want := range map[pgconn.PgError]rowError{
		{Code: "23514", Routine: "ExecConstraints"}:      {isRejection: true},
		{Code: "23514", Routine: "ExecFindPartition"}:    {lacksPartition: true},
		{Code: "42501", Routine: "ExecWithCheckOptions"}: {isRejection: true},
		{Code: "42501", Routine: "aclcheck_error"}:       {},
		{Code: "53100"}: {isTransient: true},
	} {
		got, _ := errors.AsType[*rowError](classifyWriteError(&e, nil))
		if want.error = &e; got == nil || *got != want {
			t.Errorf("%s from %s: got %+v, want %+v", e.Code, e.Routine, got, want)
		}
	}
}
