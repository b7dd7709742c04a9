package dlm

import (
	"maps"
	"testing"
	"testing/fstest"
)

func TestVolumes(t *testing.T) {
	n := notes{Spaces: map[string]phase{"lvm_a": joined, "lvm_b-c-": joined, "gfs": joined}}
	want := map[string]string{"254:0": "a-lv", "254:1": "a-my--pool-tpool", "254:2": "b--c---lv"}
	others := map[string]string{"254:3": "a--b-lv", "254:4": "ab-lv", "254:5": "b-c", "254:6": "gfs-lv", "254:7": "a"}
	block := fstest.MapFS{"8:0/size": {}}
	for _, devices := range []map[string]string{want, others} {
		for number, name := range devices {
			block[number+"/dm/name"] = &fstest.MapFile{Data: []byte(name + "\n")}
		}
	}
	if got := n.volumes(block); !maps.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}
