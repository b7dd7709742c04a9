package fstab

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/proc"
)

func TestFstab(t *testing.T) {
	list, errs := Parse(`# comment
UUID=1 / ext4 errors=remount-ro 0 1
LABEL=my\040disk	/srv/a\040b/	xfs	noatime,nofail	0	2

/dev/sdb none swap sw,pri=5 0 0
short line
tmpfs relative tmpfs
/dev/sdc /x ext4 defaults 0 many
proc /proc proc
`)
	want := []Mount{
		{"UUID=1", "/", "ext4", []string{"errors=remount-ro"}, 1, 2},
		{"LABEL=my disk", "/srv/a b", "xfs", []string{"noatime", "nofail"}, 2, 3},
		{"/dev/sdb", "none", "swap", []string{"sw", "pri=5"}, 0, 5},
		{"proc", "/proc", "proc", nil, 0, 9},
	}
	if !reflect.DeepEqual(list, want) {
		t.Errorf("%+v\nwant %+v", list, want)
	}
	if got := list[1].String(); got != `LABEL=my\040disk /srv/a\040b xfs noatime,nofail 0 2` {
		t.Errorf("as a line: %s", got)
	}
	for i, text := range []string{"/etc/fstab:6: 2 fields", `/etc/fstab:7: "relative" is not an absolute path`, `/etc/fstab:8: "many"`} {
		if i >= len(errs) || !strings.HasPrefix(errs[i].Error(), text) {
			t.Errorf("%v, want %s", errs, text)
		}
	}
	if list, errs := Parse(strings.Repeat("a /b c\n", maxMount+1)); len(list) != maxMount || len(errs) != 1 {
		t.Errorf("too many: %d and %v", len(list), errs)
	}
}

func TestWanted(t *testing.T) {
	list, _ := Parse(`a / ext4
b /proc proc
c /mnt ext4 noauto
d none swap
e /srv nfs defaults
f /data ext4 _netdev
g /home ext4 x-systemd.automount
proc /proc proc defaults,hidepid=2
tmpfs /dev/shm tmpfs defaults
tmpfs /run tmpfs size=10%
`)
	var got []string
	for _, m := range list {
		if m.Wanted() {
			got = append(got, map[bool]string{true: "net:", false: ""}[m.Remote()]+m.Dir)
		}
	}
	if want := []string{"net:/srv", "net:/data", "/home", "/proc", "/run"}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

func TestFor(t *testing.T) {
	list, errs := Parse("a /a ext4\nb /b ext4 node=2,local\r\nc /c ext4 ro,x-ssi.node=3\nd /d ext4 node=two\n")
	if len(errs) != 1 || !strings.HasPrefix(errs[0].Error(), "/etc/fstab:4: node=two: the value must be a node number") {
		t.Error(errs)
	}
	for n, want := range map[id.Node]string{0: "a", 1: "a", 2: "ab", 3: "ac"} {
		got := ""
		for _, m := range For(list, n) {
			got += m.Spec
		}
		if got != want {
			t.Errorf("node %d mounts %s, want %s", n, got, want)
		}
	}
	if _, data := proc.MountFlags(list[1].Options); data != "" || !list[1].Has(OptionLocal) {
		t.Errorf("the kernel gets %q of %q", data, list[1].Options)
	}
}

func TestOrder(t *testing.T) {
	list, _ := Parse(`/var/lib/x /srv none bind
c /var/lib ext4
b /var ext4
a /usr ext4
/loop1 /loop2 none bind
/loop2 /loop1 none bind
`)
	var got []string
	for _, m := range Order(list) {
		got = append(got, m.Dir)
	}
	if want := []string{"/var", "/var/lib", "/srv", "/usr", "/loop1", "/loop2"}; !slices.Equal(got, want) {
		t.Logf("%v", got)
		if len(got) != len(want) || slices.Index(got, "/var") > slices.Index(got, "/var/lib") || slices.Index(got, "/var/lib") > slices.Index(got, "/srv") {
			t.Errorf("%v, want %v", got, want)
		}
	}
}

func FuzzFstab(f *testing.F) {
	f.Add("UUID=1 / ext4 errors=remount-ro 0 1\n/a\\040b /c none bind,nofail\n")
	f.Add("/a /b none bind\n/b /a none bind\n")
	f.Add("x y")
	f.Fuzz(func(t *testing.T, text string) {
		list, errs := Parse(text)
		if len(list) > maxMount || len(errs) > 12 {
			t.Errorf("%d entries, %d errors", len(list), len(errs))
		}
		if ordered := Order(list); len(ordered) != len(list) {
			t.Errorf("%d of %d entries are left", len(ordered), len(list))
		}
		for _, m := range list {
			proc.MountFlags(m.Options)
			if m.Type != "swap" && !strings.HasPrefix(m.Dir, "/") {
				t.Errorf("%q is not absolute", m.Dir)
			}
		}
	})
}
