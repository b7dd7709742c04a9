package supervise

import (
	"errors"
	"strings"
	"testing"
	"time"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
)

func TestCheckKernel(t *testing.T) {
	for release, ok := range map[string]bool{"5.15.0-1-amd64": false, "6.1.0-28-amd64": false, "6.8.12": false,
		"6.9.0": true, "6.12.100+deb12-cloud-amd64": true, "7.0": true, "odd": true} {
		if err := CheckKernel(release); (err == nil) != ok || err != nil && !strings.Contains(err.Error(), release) {
			t.Errorf("%s: %v", release, err)
		}
	}
}

func TestDiagnose(t *testing.T) {
	for want, m := range map[string]api.CFSMount{
		"": {Dir: "/", Node: 1, Waiting: time.Second},
		"its root hangs: the server, node 1, is unreachable (no route)":               {Dir: "/", Node: 1, Waiting: HangTimeout, Error: "no route"},
		"/srv hangs: the server, node 3, is waiting for its disk or for another node": {Dir: "/srv", Node: 3, Waiting: time.Minute, Connected: true},
	} {
		if got := diagnose(api.CFSStatus{Mounts: []api.CFSMount{m}}, nil).Wrong; got != want {
			t.Errorf("%+v: %q, want %q", m, got, want)
		}
	}
	if diagnose(api.CFSStatus{}, errors.New("silent")).Wrong == "" {
		t.Error("an unresponsive daemon is not reported")
	}
}

func TestServesLostDisk(t *testing.T) {
	first, failed := api.SharedDisk{UUID: "u", Tenure: 1, Since: 1}, api.SharedDisk{UUID: "u", Tenure: 2, Since: 1}
	for name, test := range map[string]struct {
		disk       string
		registered api.MountInfo
		want       bool
	}{
		"unchanged":               {"/disk", api.MountInfo{Source: "d", Node: 2, Shared: first}, false},
		"taken over":              {"/disk", api.MountInfo{Source: "d", Node: 3, Shared: first}, true},
		"after a failed takeover": {"/disk", api.MountInfo{Source: "d", Node: 2, Shared: failed}, true},
		"released":                {"", api.MountInfo{Source: "d", Node: 2, Shared: failed}, false},
		"another disk":            {"/disk", api.MountInfo{Source: "e", Node: 3, Shared: first}, false},
	} {
		p := cfsd.Plan{Self: 2, Mounts: []cfsd.Mount{{Node: 2, Source: "d", Disk: test.disk, Shared: first}}}
		if got := servesLostDisk(p, []api.MountInfo{test.registered}); got != test.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
