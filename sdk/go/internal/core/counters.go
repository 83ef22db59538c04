package core

// A *sql.Tx hides its statements, so the database's counters show whether a call has written.

import (
	"context"
	"maps"
	"strings"
)

const (
	sqlCounters statement = `
SELECT 'oncegate_rows', sum(pg_stat_get_xact_tuples_inserted(oid)
    + pg_stat_get_xact_tuples_updated(oid) + pg_stat_get_xact_tuples_deleted(oid))
FROM pg_catalog.pg_class WHERE relkind = 'r' HAVING current_setting('track_counts') = 'on'`

	sqlCountersMySQL statement = `
SHOW SESSION STATUS WHERE Variable_name IN ('Com_insert', 'Com_insert_select',
    'Com_update', 'Com_update_multi', 'Com_delete', 'Com_delete_multi',
    'Com_replace', 'Com_replace_select', 'Com_load')`
)

// counters is empty if the database does not count, and nil if it was not asked.
type counters map[string]int64

func (c counters) wroteSince(before counters) Answer {
	switch {
	case len(c) == 0:
		return Unknown
	case maps.Equal(before, c):
		return No
	}
	return Yes
}

func (s *step) countersBeforeCall(ctx context.Context) (counters, error) {
	if s.request == nil || s.parent == nil || s.parent.unobserved == nil {
		return nil, nil
	}
	if host.Place().Depth == 0 {
		return nil, nil // On another goroutine, the query could collide with those of the work.
	}
	before, err := s.parent.unobserved.counters(ctx)
	switch {
	case sqlState(err) == inFailedTransaction:
		return nil, nil // Such a transaction takes no write, and the call may be its refund.
	case err != nil:
		const advice = "the transaction is broken or busy; close its Rows before the call %q: %w"
		return nil, Errorf(ErrJournal, advice, s.name, err)
	}
	return before, nil
}

func (s *step) compareCounters(ctx context.Context, before counters) error {
	if before == nil {
		return nil
	}
	after, err := s.parent.unobserved.counters(ctx)
	if err == nil && countsAsWrite(after.wroteSince(before)) {
		s.noteWrite()
	}
	return err
}

// WatchCounters shows the tests of real drivers what the counters answer for the call of ctx, from
// now on. It returns nil where the core does not ask them.
func WatchCounters(ctx context.Context) (wrote func() (Answer, error), err error) {
	s := ctx.Value(stepKey{}).(*step)
	before, err := s.countersBeforeCall(ctx)
	if before == nil {
		return nil, err
	}
	return func() (Answer, error) {
		after, err := s.parent.unobserved.counters(ctx)
		return after.wroteSince(before), err
	}, nil
}

func (db session) counters(ctx context.Context) (counters, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), recordTimeout)
	defer cancel()
	query, prefix := sqlCounters, "oncegate_"
	if db.pool.dialect.Load() == mysql {
		query, prefix = sqlCountersMySQL, "Com_"
	}

	found := counters{}
	var name string
	var count int64
	err := db.each(ctx, query, nil, func() { found[name] = count }, &name, &count)
	for name := range found {
		// A driver may answer with the rest of the application's open result.
		if !strings.HasPrefix(name, prefix) {
			return nil, Errorf(ErrJournal, "the driver returned the rows of another query")
		}
	}
	return found, err
}
