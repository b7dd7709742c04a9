package image

import "testing"

func TestNamesOfAreas(t *testing.T) {
	for name, want := range map[string]string{
		"[anon: Go: heap]": " Go: heap", "[anon_shmem:ring]": "ring", "[heap]": "", "/a/[anon:b]": "", "": "",
	} {
		if a := parseAreas("1000-2000 rw-p 00000000 00:00 0    " + name + "\n")[0]; a.Name != want {
			t.Errorf("the area %s has the name %q, want %q", name, a.Name, want)
		}
	}
}
