package catalog

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

func TestLocation(t *testing.T) {
	for text, source := range map[string]string{
		`{"node":1,"hosts":["10.0.0.1","10.1.0.1"],"path":"/"}`:              "10.0.0.1:/",
		`{"node":2,"outside":true,"hosts":["fd00::1"],"path":"/srv/a root"}`: "[fd00::1]:/srv/a root",
		`{"node":1,"hosts":[],"path":"/"}`:                                   "",
		`{"hosts":["10.0.0.1"],"path":"/"}`:                                  "",
		`{"node":1,"hosts":["10.0.0.1"]}`:                                    "",
	} {
		var p Location
		if err := json.Unmarshal([]byte(text), &p); err != nil {
			t.Fatal(err)
		}
		if err := p.check(); (err == nil) != (source != "") || err == nil && p.Source() != source {
			t.Errorf("%s: %v", text, err)
		}
	}
	p := Location{Node: 1, Hosts: []netip.Addr{netip.MustParseAddr("10.0.0.1")}, Path: "/"}
	q := p
	if !p.Equal(q) {
		t.Error("a location is not the same as itself")
	}
	if q.Path = "/srv"; p.Equal(q) {
		t.Error("another path is the same location")
	}
}

// A version without CFS must not mistake the record of a CFS root for that of an NFS root.
func TestEarlierVersionsRefuseCFS(t *testing.T) {
	location := Location{Node: 1, CFS: true, Path: "/"}
	testkit.Must(t, location.check())
	record, err := json.Marshal(location)
	testkit.Must(t, err)
	var earlier Location
	testkit.Must(t, json.Unmarshal([]byte(strings.Replace(string(record), `"cfs"`, `"unknown"`, 1)), &earlier))
	if earlier.check() == nil {
		t.Errorf("%s is taken for %+v", record, earlier)
	}
}
