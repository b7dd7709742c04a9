package feature

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// storage examines what shared disks and mirrors need.
func storage(opts Options) []Result {
	var u unix.Utsname
	_ = unix.Uname(&u) // it fails for a bad address only
	return storageIn(os.DirFS("/"), unix.ByteSliceToString(u.Release[:]), opts.Mirror)
}

func storageIn(root fs.FS, kernel string, mirror bool) []Result {
	has := func(path string) bool { _, err := fs.Stat(root, strings.TrimPrefix(path, "/")); return err == nil }
	module := func(name, users string) Result { // to try it would load it
		found := has("/sys/module/" + name)
		for _, list := range []string{"modules.dep", "modules.builtin"} {
			b, _ := fs.ReadFile(root, "lib/modules/"+kernel+"/"+list) // then it has none
			found = found || bytes.Contains(b, []byte("/"+name+".ko"))
		}
		var err error
		if !found {
			err = fmt.Errorf("the kernel %s has no module %s", kernel, name)
		}
		return outcome(Result{Area: "storage", Name: name}, "the kernel has it", err,
			"for "+users+" boot Debian's generic kernel")
	}
	dlm := module("dlm", "libdlm, shared LVM, GFS2 or OCFS2")
	if dlm.Level == OK && has("/usr/sbin/dlm_controld") {
		dlm.Level, dlm.Text, dlm.Todo = Warn, "managed by dlm_controld",
			"remove dlm_controld to let ssi manage the DLM"
	}
	if !mirror {
		return []Result{dlm}
	}
	var err error
	if !has("/sbin/drbdsetup") {
		err = errors.New("the mirror in ssi.toml needs /sbin/drbdsetup")
	}
	return []Result{dlm, module("drbd", "the mirror in ssi.toml"),
		outcome(Result{Area: "storage", Name: "drbd-utils"}, "installed", err, "apt install drbd-utils")}
}
