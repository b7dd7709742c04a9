package cfsd

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
)

func TestMayHaveLost(t *testing.T) {
	const incarnation = 7
	reserved := api.SharedDisk{UUID: "u", Tenure: 1, Since: 1}
	for name, test := range map[string]struct {
		server    id.Node
		disk      api.SharedDisk
		confirmed id.Incarnation
		want      bool
	}{
		"confirmed":              {2, reserved, incarnation, false},
		"rejoined":               {2, reserved, incarnation - 1, true},
		"taken over":             {3, reserved, incarnation, true},
		"no takeover possible":   {2, api.SharedDisk{}, incarnation - 1, false},
		"an earlier node daemon": {2, reserved, 0, false},
	} {
		p := Plan{Self: 2, Confirmed: test.confirmed, Mounts: []Mount{{Node: test.server, Source: "d", Shared: test.disk}}}
		if got := p.mayHaveLost("d", incarnation); got != test.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
