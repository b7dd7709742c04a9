package cfs

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

func TestPlace(t *testing.T) {
	for text, source := range map[string]string{
		`{"node":1,"hosts":["10.0.0.1","10.1.0.1"],"path":"/"}`:              "10.0.0.1:/",
		`{"node":2,"outside":true,"hosts":["fd00::1"],"path":"/srv/a root"}`: "[fd00::1]:/srv/a root",
		`{"node":1,"hosts":[],"path":"/"}`:                                   "",
		`{"hosts":["10.0.0.1"],"path":"/"}`:                                  "",
		`{"node":1,"hosts":["10.0.0.1"]}`:                                    "",
	} {
		var p Place
		if err := json.Unmarshal([]byte(text), &p); err != nil {
			t.Fatal(err)
		}
		if err := p.check(); (err == nil) != (source != "") || err == nil && p.source() != source {
			t.Errorf("%s: %v", text, err)
		}
	}
	p := Place{Node: 1, Hosts: []netip.Addr{netip.MustParseAddr("10.0.0.1")}, Path: "/"}
	q := p
	if !p.same(q) {
		t.Error("a place is not the same as itself")
	}
	if q.Path = "/srv"; p.same(q) {
		t.Error("another path is the same place")
	}
}

// A version that does not know of CFS must not take its record for that of a root by NFS.
func TestEarlierVersionsRefuseCFS(t *testing.T) {
	place := Place{Node: 1, CFS: true, Path: "/"}
	testkit.Must(t, place.check())
	record, err := json.Marshal(place)
	testkit.Must(t, err)
	var earlier Place
	testkit.Must(t, json.Unmarshal([]byte(strings.Replace(string(record), `"cfs"`, `"unknown"`, 1)), &earlier))
	if earlier.check() == nil {
		t.Errorf("%s is taken for %+v", record, earlier)
	}
}
