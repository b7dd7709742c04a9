package image

import (
	"fmt"
	"math"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/vproc/inject"
)

// noLoginUser is the login UID of a process that no login has started.
const noLoginUser = math.MaxUint32

// loginUserOf returns the login UID, which getlogin(3) and the audit log use. It is nil if the kernel has none.
func loginUserOf(pid int) *uint32 {
	text, _ := proc.File(pid, "loginuid")
	uid, err := strconv.ParseUint(string(text), 10, 32)
	if err != nil {
		return nil
	}
	return new(uint32(uid))
}

// setLoginUser is for a process that has one thread and the rights of root. Only a task itself can write the file.
func (r *Restorer) setLoginUser(b *inject.Batch) error {
	inherited := r.host.loginUser
	if r.LoginUser == nil || inherited == nil || *r.LoginUser == noLoginUser && *inherited == noLoginUser {
		return nil
	}
	if now := loginUserOf(r.p.PID); now != nil && *now == *r.LoginUser {
		return nil
	}
	const what = "set its login UID"
	fd, err := r.keep(unix.Open(pathOf(r.p.PID, "loginuid"), unix.O_WRONLY|unix.O_CLOEXEC, 0))
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	r.lend(b, fd)
	text := fmt.Sprint(*r.LoginUser)
	b.Call(what, unix.SYS_WRITE, 0, text, len(text))
	return nil
}
