package devshm

import (
	"context"
	"errors"

	"google.golang.org/protobuf/proto"

	"ssi/cluster/ics"
	"ssi/internal/errno"
)

// errStopping is the cause of Server.serves if the file system remains for the next daemon.
var errStopping = errors.New("iod is stopping")

func (s *Server) stopping() bool { return errors.Is(context.Cause(s.serves), errStopping) }

// absent reports whether this node has no shared /dev/shm.
func (s *Server) absent() bool { return s.serves.Err() != nil && !s.stopping() }

// unlessStopping discards the answers of a daemon that is stopping, so that the caller asks the next one.
func (s *Server) unlessStopping(handler ics.Handler) ics.Handler {
	return func(ctx context.Context, req []byte) (proto.Message, error) {
		reply, err := handler(ctx, req)
		if s.stopping() {
			return nil, errno.New(errno.Unavailable, "", s.host.Self, "%w", errStopping)
		}
		return reply, err
	}
}
