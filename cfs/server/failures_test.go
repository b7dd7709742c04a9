package server

import (
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
)

// Failures that no program asks for must not fill the memory. Those of files that a node may have open are kept.
func TestFailuresAreLimited(t *testing.T) {
	s := &Server{state: -1, files: &files{}, tokens: token.New(), failures: map[rpc.Handle]*failure{}}
	handle := func(i int) rpc.Handle {
		body := fmt.Append(nil, "file", i)
		return string(append(body, s.files.signature(body)...))
	}
	s.tokens.TryAcquire(1, handle(0), token.Read)
	const last = maxFailures + 100
	for i := range last + 1 {
		s.failFiles(unix.ENOSPC, handle(i))
	}
	if len(s.failures) > maxFailures || s.failures[handle(0)] == nil || s.failures[handle(last)] == nil {
		t.Errorf("%d failures; of the cached file: %v; of the last: %v", len(s.failures), s.failures[handle(0)],
			s.failures[handle(last)])
	}
}
