package migrate

import (
	"encoding/json"
	"testing"

	"github.com/google/go-cmp/cmp"

	"ssi/internal/testkit"
	"ssi/vproc/rexec/protocol"
)

// The node daemon and rexecd run different versions during an upgrade, so the released JSON keys must keep working.
func TestReleasedOrderKeys(t *testing.T) {
	const released = `{"Call":{"Thread":1,"Result":2,"Refusal":3,"Perf":true},"Fork":true,"Guest":true,"Whole":true,
		"Names":["Lw=="],"Token":[9],"Inode":4,"Filters":5,"View":6,"Context":7}`
	want := order{
		Call: &pendingCall{Thread: 1, Result: 2, Refusal: 3, Perf: true}, Fork: true, Guest: true, NoPrecopy: true,
		Names: [][]byte{[]byte("/")}, Token: [protocol.TokenSize]byte{9}, Inode: 4, Filters: 5, View: 6, Context: 7,
	}
	var got order
	testkit.Must(t, json.Unmarshal([]byte(released), &got))
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
