package rexec

import (
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// recordingConn is a connection that records its writes.
type recordingConn struct {
	net.Conn
	writes chan string
}

func (w recordingConn) Write(b []byte) (int, error) {
	w.writes <- string(b)
	return len(b), nil
}

func TestCork(t *testing.T) {
	large := strings.Repeat("x", maxCorked)
	for name, c := range map[string]struct {
		end   func(*corkedConn)
		want  []string
		after time.Duration
	}{
		"uncork":      {(*corkedConn).uncork, []string{"ab"}, 0},
		"timeout":     {func(*corkedConn) {}, []string{"ab"}, corkTime},
		"large write": {func(c *corkedConn) { _, _ = c.Write([]byte(large)) }, []string{"ab", large}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			log, began := recordingConn{writes: make(chan string, 4)}, time.Now()
			conn := &corkedConn{Conn: log}
			conn.cork()
			_, _ = conn.Write([]byte("a"))
			_, _ = conn.Write([]byte("b"))
			c.end(conn)
			var got []string
			for range c.want {
				got = append(got, <-log.writes)
			}
			_, _ = conn.Write([]byte("c"))
			if got = append(got, <-log.writes); !slices.Equal(got, append(c.want, "c")) || time.Since(began) != c.after {
				t.Errorf("%s: the writes are %.9q after %v; want %.9q and c after %v", name, got, time.Since(began),
					c.want, c.after)
			}
		})
	}
}
