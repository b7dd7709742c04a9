package feature

import "testing"

func TestLockdown(t *testing.T) {
	for modes, want := range map[string]Level{"": "", "[none] integrity confidentiality\n": "",
		"none [integrity] confidentiality\n": OK, "none integrity [confidentiality]\n": Warn} {
		var got Level
		for _, r := range lockdownOf(modes) {
			if got = r.Level; r.Failed() {
				t.Errorf("%q: the machine cannot be a node", modes)
			}
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", modes, got, want)
		}
	}
}
