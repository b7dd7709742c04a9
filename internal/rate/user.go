package rate

import "context"

type userKey struct{}

// WithUser returns a context whose work is charged to a user.
func WithUser(ctx context.Context, uid uint32) context.Context {
	if uid == UserOf(ctx) {
		return ctx
	}
	return context.WithValue(ctx, userKey{}, uid)
}

// UserOf returns the user who is charged for work in ctx. The default is root.
func UserOf(ctx context.Context) uint32 {
	uid, _ := ctx.Value(userKey{}).(uint32)
	return uid
}
