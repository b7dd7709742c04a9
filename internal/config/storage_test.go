package config

import (
	"strings"
	"testing"
)

func TestStorage(t *testing.T) {
	const good = "[[storage]]\ndir = \"/srv/a/\"\nkind = \"shared\"\nservers = [3, 2]\n"
	with := func(old, now string) string { return strings.Replace(good, old, now, 1) }
	mirror := with("shared", "mirror") + `devices = ["/dev/a", "/dev/b"]`
	const external = "[[storage]]\ndir = \"/srv\"\nkind = \"external\"\n"
	const nfs = external + "source = \"filer:/srv\"\ntype = \"nfs\"\n"
	iscsi := func(old, now string) string {
		return strings.Replace(with("/srv/a/", "/")+`target = "iqn.2026-01.x:t"
portals = ["10.0.0.9", "[fd00::9]:99"]
lun = 1
initiators = ["iqn.2026-01.x:a", "iqn.2026-01.x:b"]
`, old, now, 1)
	}
	for text, want := range map[string]string{
		good:                     "",
		good + with("a/", "b"):   "",
		good + with("a/", "a"):   "f:7:1: storage.dir: /srv/a is listed twice",
		with("/srv/a/", "/"):     "storage.devices: give the disk's path on the first server",
		with("/srv/a/", "srv"):   "f:3:1: storage.dir: \"srv\": an absolute path",
		with("shared", "raid"):   "f:4:1: storage.kind: \"raid\" is not a valid kind; the kinds are: shared",
		with("3, 2", "3"):        "f:5:1: storage.servers: name two or more nodes",
		with("3, 2", "3, 3"):     "f:5:1: storage.servers: 3 is listed twice",
		with("3, 2", "3, 0"):     "f:5:1: storage.servers: 0 is not a node number",
		with("3, 2", `"a", "b"`): "f:5:",
		strings.Repeat(good, 16): "16 entries; at most 15",

		with("/srv/a/", "/") + `devices = ["/dev/a"]`: "",
		with("/srv/a/", "/") + `devices = ["a"]`:      `f:6:1: storage.devices: "a" is not a device path`,
		good + `devices = ["/dev/a"]`:                 "allowed only for a mirror or the root",
		good + `source = "filer:/srv"`:                `requires kind = "external"`,
		mirror:                                        "",
		with("shared", "mirror"):                      "name the disk of each server",
		strings.Replace(mirror, "3, 2", "3, 2, 1", 1): "name the two nodes",
		nfs + `options = "ro,secretfile=/etc/key"`:    "",
		nfs + `options = "ro,password=x"`:             "put the secret in a file",
		nfs + `options = "ro\nrw"`:                    "has a control character",
		nfs + "servers = [1, 2]":                      "not allowed for an external",
		external:                                      "storage.source: missing",
		strings.Replace(nfs, "nfs", "ext4", 1):        `"ext4" is not a valid type`,
		strings.Replace(nfs, "/srv", "/", 1):          "an external root needs no table",

		iscsi("", ""):                            "",
		iscsi(`"/"`, `"/srv"`):                   `f:6:1: storage.target: allowed only for a "shared" root`,
		iscsi("target", "#"):                     "storage.target: missing",
		iscsi("x:t", "x t"):                      "is not an iSCSI name",
		iscsi("10.0.0.9", "224.0.0.1"):           "storage.portals: \"224.0.0.1\" cannot be a portal",
		iscsi("portals", "#"):                    "storage.portals: give 1 to 8",
		iscsi("10.0.0.9", "filer"):               `"filer" is not an IP address`,
		iscsi("[fd00::9]:99", "10.0.0.9:3260"):   "10.0.0.9:3260 is listed twice",
		iscsi("lun = 1", "lun = -1"):             "storage.lun: -1 is not between",
		iscsi("initiators", "#"):                 "the iSCSI name of each server",
		iscsi("x:b", "x:A"):                      "x:A is listed twice",
		iscsi("lun = 1", `devices = ["/dev/a"]`): "storage.devices: not allowed with target",
	} {
		_, err := Parse("f", "root = \"cfs\"\n"+text)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
	if _, err := Parse("f", good); err == nil || !strings.Contains(err.Error(), `root = "cfs"`) {
		t.Errorf("on another node: %v", err)
	}
}
