package install

import (
	"os"
	"testing"

	"ssi/internal/testkit"
)

func TestReleasedExampleIsUnedited(t *testing.T) {
	text, err := os.ReadFile("testdata/e6d5524d.toml")
	testkit.Must(t, err)
	if !unedited(text, Options{}) {
		t.Error("the example of the previous release counts as edited")
	}
	if unedited(append(text, "# a note"...), Options{}) {
		t.Error("an edited example would be replaced")
	}
}
