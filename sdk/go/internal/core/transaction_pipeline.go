package core

// Transaction steps through a PostgreSQL library that can send statements together.

import (
	"cmp"
	"context"
)

// Pipeline has the methods of the public interface, which documents them.
type Pipeline interface {
	Send(ctx context.Context, statements []string, arguments [][]any) ([]string, error)
	IsIdle() bool
	Release()
}

func PipelinedTransaction[T any, P Pipeline](
	ctx context.Context, attempt *Attempt, name, begin string,
	acquire func(context.Context) (P, error), work func(context.Context, P) (T, error),
) (T, error) {
	view := *attempt
	view.isAdapted = true
	return runTransaction[T](ctx, &view, name, func(ctx context.Context, t *transaction) error {
		pipeline, err := acquire(ctx)
		if err != nil {
			return databaseError(err)
		}
		defer pipeline.Release()

		carrier := &pipelineConnection{t: t, pipeline: pipeline, begin: begin}
		defer carrier.rollback(ctx) // This sends nothing once the transaction has ended.
		return t.execute(ctx, carrier, func() ([]byte, error) {
			return perform(ctx, t.step, func(ctx context.Context) (T, error) {
				return work(ctx, pipeline)
			})
		})
	})
}

type pipelineConnection struct {
	t        *transaction
	pipeline Pipeline
	begin    string
}

func (c *pipelineConnection) start(ctx context.Context, first statement) (bool, error) {
	text, arguments := postgres.bind(cmp.Or(first, sqlUnrecorded), c.t.arguments)
	texts, values := []string{c.begin, text}, [][]any{nil, arguments}
	if c.t.isGuarded() {
		texts, values = append(texts, string(sqlGuard)), append(values, nil)
	}
	rows, err := c.pipeline.Send(ctx, texts, values)
	return err == nil && rows[1] != "", databaseError(err)
}

func (c *pipelineConnection) commit(ctx context.Context) (string, error) {
	if c.pipeline.IsIdle() {
		return "", errEndedByWork
	}
	// The COMMIT runs only if the statement before it succeeds, so it is never a silent rollback.
	last := sqlUnrecorded
	if c.t.request != nil {
		last = c.t.lastStatement() + sqlKindOrFailure
	}
	text, arguments := postgres.bind(last, c.t.arguments)
	texts, values := []string{text}, [][]any{arguments}
	if c.t.isGuarded() {
		texts, values = append(texts, string(sqlUnguard)), append(values, nil)
	}
	rows, err := c.pipeline.Send(ctx, append(texts, "COMMIT"), append(values, nil))
	switch {
	case err == nil:
		return rows[0], nil
	case len(rows) == len(texts):
		c.t.refusal = err
	case sqlState(err) == divisionByZero:
		return "", errNotRecorded
	}
	return "", databaseError(err)
}

func (c *pipelineConnection) rollback(ctx context.Context) error {
	if c.pipeline.IsIdle() {
		return errEndedByWork
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), repeatPeriod)
	defer cancel()
	_, err := c.pipeline.Send(ctx, []string{"ROLLBACK"}, [][]any{nil})
	return err
}
