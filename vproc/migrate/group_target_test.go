package migrate

import (
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// TestReadyMemberOutwaitsGroup: the stream of a restored member lasts while later members are restored, and no longer.
func TestReadyMemberOutwaitsGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		eng, g := &Engine{c: EngineConfig{Lock: &sync.Mutex{}}}, &targetGroup{}
		near, far := net.Pipe()
		defer far.Close()
		first := &target{engine: eng, group: g, stream: protocol.TimeoutConn{Conn: near}, cutOff: make(chan struct{})}
		slow := &target{engine: eng, group: g, finished: make(chan struct{})}
		g.members = []*target{first, slow}
		first.noteReady()
		go first.listen()

		<-time.After(10*protocol.IdleTimeout - time.Second)
		slow.noteReady()
		<-time.After(protocol.IdleTimeout - time.Second)
		if poll.Closed(first.cutOff) {
			t.Fatal("the stream has ended although the group made progress")
		}
		<-time.After(protocol.IdleTimeout)
		if !poll.Closed(first.cutOff) {
			t.Error("the stream outlasts a silent source")
		}
	})
}
