package cluster_test

import (
	"encoding/json"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// watch follows the events of a node from now on; the stream ends with the test.
func watch(c *harness.Cluster, n id.Node) <-chan api.ClusterEvent {
	c.T.Helper()
	client, err := c.Dial(c.Context(), n)
	testkit.Must(c.T, err)
	events := make(chan api.ClusterEvent, 1024)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer close(events)
		_ = client.Stream(c.T.Context(), api.MethodClusterWatch, api.WatchParams{}, func(raw json.RawMessage) error {
			var e api.ClusterEvent
			if err := json.Unmarshal(raw, &e); err != nil {
				return err
			}
			events <- e
			return nil
		})
	}()
	c.T.Cleanup(func() {
		_ = client.Close()
		<-done
	})
	// The stream runs once the daemon answers another call made after it: the
	// handlers start in order.
	c.WaitStatus(n, "an answer", func(*api.ClusterStatus) bool { return true })
	return events
}

// next is the first event that matches.
func next(t *testing.T, events <-chan api.ClusterEvent, match func(api.ClusterEvent) bool) api.ClusterEvent {
	t.Helper()
	deadline := time.After(testkit.Patience)
	for {
		select {
		case e, ok := <-events:
			if !ok {
				t.Fatal("the stream of events ended")
			}
			if match(e) {
				return e
			}
		case <-deadline:
			t.Fatal("the event did not come")
		}
	}
}
