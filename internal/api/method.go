package api

import (
	"context"
	"time"

	"ssi/internal/errno"
)

// AnswerTime bounds what a Limited call may wait for: below the patience of the commands, so that they get the reason.
const AnswerTime = 15 * time.Second

// With is the handler of a method with parameters.
func With[P any](f func(ctx context.Context, c *Call, p P) error) Handler {
	return func(ctx context.Context, c *Call) error {
		var p P
		if err := c.Params(&p); err != nil {
			return err
		}
		return f(ctx, c, p)
	}
}

// Answers is the handler of a method that answers once: with what f returns, if there is no error.
func Answers[P, R any](f func(context.Context, P) (R, error)) Handler {
	return With(func(ctx context.Context, c *Call, p P) error {
		r, err := f(ctx, p)
		if err != nil {
			return err
		}
		return c.Reply(r)
	})
}

// Limited is LimitedTo with AnswerTime.
func Limited(root bool, h Handler) Handler { return LimitedTo(AnswerTime, root, h) }

// LimitedTo adds a timeout to h. If root is set, it refuses other users.
func LimitedTo(timeout time.Duration, root bool, h Handler) Handler {
	return func(ctx context.Context, c *Call) error {
		if root && !c.Peer.Root() {
			return errno.New(errno.Permission, c.Method, 0, "only root may do this")
		}
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return h(ctx, c)
	}
}
