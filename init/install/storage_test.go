package install

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"ssi/internal/config"
	"ssi/internal/testkit"
)

func TestStorage(t *testing.T) {
	for text, want := range map[string][]config.Storage{
		"shared:/dev/disk/by-path/pci-0:1": {{Dir: "/", Kind: "shared", Servers: []int{1, 2}, Devices: []string{"/dev/disk/by-path/pci-0:1"}}},
		"mirror:/dev/sdb,/dev/sda":         {{Dir: "/", Kind: "mirror", Servers: []int{1, 2}, Devices: []string{"/dev/sdb", "/dev/sda"}}},
		"nfs:filer:/root":                  nil,
	} {
		root := fakeRoot(t)
		o := options(root)
		storage, err := ParseStorage(text, nil)
		testkit.Must(t, err)
		o.Storage, o.Config = storage, []byte(read(t, "../..", "docs/ssi.toml"))
		for range 2 { // the second time, the configuration is there
			testkit.Must(t, Install(t.Context(), o))
		}
		got, err := config.Load(filepath.Join(root, configFile))
		testkit.Must(t, err)
		if diff := cmp.Diff(want, got.Storage); diff != "" || (got.Root == text) != (want == nil) || !got.Machine.Services {
			t.Errorf("%s: root %q, services %v\n%s", text, got.Root, got.Machine.Services, diff)
		}

		before := tree(t, root)
		o.Storage, _ = ParseStorage("shared:/dev/other", []int{3, 4})
		advice := map[bool]string{true: "is kept: set root", false: "is kept: replace its table"}[want == nil]
		if err := Install(t.Context(), o); err == nil || !strings.Contains(err.Error(), advice) ||
			!cmp.Equal(before, tree(t, root)) {
			t.Errorf("another storage than %s: %v", text, err)
		}
	}
}

func TestWrongStorage(t *testing.T) {
	for _, c := range []struct {
		text    string
		servers []int
		says    string
	}{
		{"/dev/sdb", nil, "must be shared:DEVICE"},
		{"iscsi:10.0.0.9", nil, "add a [[storage]] table"},
		{"shared", nil, "is not a device path"},
		{"shared:sdb", nil, "is not a device path"},
		{"mirror:/dev/sdb", nil, "name the disk of each server"},
		{"mirror:/dev/sdb,/dev/sdb", []int{1, 2, 3}, "name the two nodes"},
		{"shared:/dev/sdb", []int{1, 1}, "1 is listed twice"},
		{"nfs:filer:/root", []int{1, 2}, "--servers requires"},
		{"", []int{1, 2}, "--servers requires"},
	} {
		if _, err := ParseStorage(c.text, c.servers); err == nil || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
