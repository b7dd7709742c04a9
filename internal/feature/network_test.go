package feature

import (
	"strings"
	"testing"
)

func TestLargeReceiveOffloadIsReported(t *testing.T) {
	results := network(Options{Listen: "127.0.0.1:0", LRO: []string{"ens192"}})
	if r := results[len(results)-1]; r.Level != Warn || !strings.Contains(r.Todo, "ethtool -K ens192 lro off") {
		t.Errorf("%+v", r)
	}
}
