package devshm

import (
	"context"
	"testing"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/errno"
)

func TestStopping(t *testing.T) {
	for cause, repeated := range map[error]bool{errStopping: true, context.Canceled: false} {
		s := &Server{host: &iod.Host{}}
		s.serves, s.end = context.WithCancelCause(t.Context())
		s.end(cause)
		reply, err := s.unlessStopping(ics.Unary(s.serve))(t.Context(), nil)
		if errno.Is(err, errno.Unavailable) != repeated || s.absent() == repeated {
			t.Errorf("%v: got %v, %v; absent is %v", cause, reply, err, s.absent())
		}
	}
}
