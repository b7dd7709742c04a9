package proc

import (
	"reflect"
	"testing"
)

func TestMounts(t *testing.T) {
	got := Mounts("garbage\n22 1 8:1 /sub /a\\040b rw,relatime shared:1 - ext4 /dev/sda1 rw,errors=remount-ro\n23 22 0:5 / /c ro - proc proc\n")
	want := []Mount{
		{"22", "1", "8:1", "/sub", "/a b", "ext4", "/dev/sda1", []string{"rw", "relatime", "rw", "errors=remount-ro"}, true},
		{"23", "22", "0:5", "/", "/c", "proc", "proc", []string{"ro"}, false},
	}
	if !reflect.DeepEqual(got, want) || !got[0].Writable() || got[1].Writable() {
		t.Errorf("%+v, want %+v", got, want)
	}
}

func FuzzMounts(f *testing.F) {
	f.Add("22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw,errors=remount-ro\n")
	f.Fuzz(func(t *testing.T, text string) {
		for _, m := range Mounts(text) {
			if m.ID == "" || m.Dir == "" || m.Kind == "" {
				t.Errorf("%q has %+v", text, m)
			}
		}
	})
}
