package supervise

import (
	"errors"
	"strings"
	"testing"
	"time"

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
