package shared

import (
	"testing"
	"testing/synctest"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// Each bind(2) waits for a slow node, and fails if that does not answer.
func TestPublishToSlowNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := &peer{}
		s := &Sockets{changed: make(chan struct{}), ended: 1, published: &Offers{Version: 7},
			peers: map[id.Node]*peer{2: slow, 3: {absent: true}}}
		for range 2 {
			if err := s.publish(t.Context()); !errno.Is(err, errno.Timeout) {
				t.Errorf("without an answer: %v", err)
			}
		}
		time.AfterFunc(publishTime/2, func() { s.update(func() { slow.told = 7 }) })
		testkit.Must(t, s.publish(t.Context()))
	})
}
