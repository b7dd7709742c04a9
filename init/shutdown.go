package pid1

import (
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/init/boot"
	"ssi/internal/keeper"
	"ssi/internal/proc"
)

// How long an orderly end waits for each of its steps.
const (
	nodeTime = 10 * time.Second // the node role leaves the cluster
	cfsTime  = 30 * time.Second // the role cfs sends what users have written
	termTime = 5 * time.Second  // processes end after SIGTERM
	killTime = 2 * time.Second  // processes end after SIGKILL
	syncTime = 10 * time.Second // file systems are written
	saveTime = 5 * time.Second  // what the next start needs is saved
	pingTime = time.Second / 10 // the watchdog is looked at, and processes that are no children
	endTime  = time.Minute      // swap is read back, file systems are unmounted
)

// shutdown ends everything: the users' processes while all roles still serve them, then
// the role cfs, the node role, which leaves the cluster, and the others.
func (d *initd) shutdown() {
	if d.isInit || d.inWorld { // else this is a service, and the machine goes on
		if err := os.WriteFile(keeper.EndMark, []byte{byte(d.ending)}, 0o644); err != nil {
			d.log.Warn("shared disks stay mounted", "op", "shutdown", "err", err)
		}
	}
	d.stopServices()
	if !d.endUsers() {
		d.signalUsers(unix.SIGKILL)
	}
	d.endCFS()
	d.node.signal(unix.SIGTERM)
	if !d.await(nodeTime, func(bool) bool { return d.node.pid == 0 }) {
		d.log.Warn("the node daemon did not exit", "op", "shutdown", "after", nodeTime)
		d.node.signal(unix.SIGKILL)
	}
	if d.machine && len(d.o.Boot) > 0 {
		d.helper(saveTime, boot.ArgSave)
	}
	none := func(left bool) bool { return !left }
	if d.hasAll() { // -1 is every process of the machine, or of the namespace, except this one
		_ = unix.Kill(-1, unix.SIGTERM)
		_ = unix.Kill(-1, unix.SIGCONT)
		if !d.await(termTime, none) {
			_ = unix.Kill(-1, unix.SIGKILL)
		}
	} else {
		for _, r := range []*role{d.rexecd, d.iod, d.spawn} {
			if r != nil {
				r.signal(unix.SIGTERM)
			}
		}
		d.cgroup.kill()
		if d.mount != nil { // last: until now it answered those that are ended
			d.mount.signal(unix.SIGTERM)
		}
	}
	// With the mount role gone, who reads its file system ends when nobody holds
	// that any more.
	d.store.close()
	if !d.await(killTime, none) && d.hasAll() {
		d.log.Warn("some processes did not exit", "op", "shutdown")
	}
	d.cgroup.remove()
	if err := d.claim.note(""); err != nil {
		d.log.Warn("cannot record a clean shutdown; the next start will check for leftover processes",
			"op", "shutdown", "err", err)
	}
	if d.machine && len(d.o.Boot) > 0 {
		d.helper(endTime, boot.ArgEnd)
	}
}

// serves reports whether a process is one of the roles that users' processes need.
func (d *initd) serves(pid int) bool {
	return slices.ContainsFunc([]*role{d.node, d.spawn, d.mount, d.rexecd, d.cfs, d.iod},
		func(r *role) bool { return r != nil && r.pid == pid })
}

// endUsers ends, by SIGTERM, the users' processes: what
// these do at their end, such as reading /proc or sending a signal, is served by the roles;
// and a node that has left the cluster kills what others run there. It reports false if
// some do not end in time.
func (d *initd) endUsers() bool {
	d.signalUsers(unix.SIGTERM)
	d.signalUsers(unix.SIGCONT)
	return d.await(termTime, func(bool) bool {
		none := true
		d.users(func(int) bool {
			none = false
			return false
		})
		return none
	})
}

func (d *initd) signalUsers(s unix.Signal) {
	d.users(func(pid int) bool {
		_ = unix.Kill(pid, s)
		return true
	})
}

// users calls f with the PID of every process of users until f returns false. To process 1 that
// is every one but itself, the roles that serve them, stand-ins, threads of the kernel and what has
// ended. Another init has those of its cgroup; all others are none of its business.
func (d *initd) users(f func(pid int) bool) {
	var pids []int
	if d.hasAll() {
		pids, _ = proc.Numbers("/proc")
	} else {
		pids = d.cgroup.pids()
	}
	for _, pid := range pids {
		if d.isUser(pid) && !f(pid) {
			return
		}
	}
}

func (d *initd) isUser(pid int) bool {
	if pid == 1 || pid == os.Getpid() || d.serves(pid) {
		return false
	}
	dir := "/proc/" + strconv.Itoa(pid)
	if _, err := os.Readlink(dir + "/exe"); err != nil {
		return false
	}
	// They hear no signal, and end with what they stand for, or after all others.
	comm, err := os.ReadFile(dir + "/comm")
	return err != nil || string(comm) != proc.StandIn+"\n"
}

// await reaps until done, which is told whether there are children, or until the
// time is over.
func (d *initd) await(limit time.Duration, done func(left bool) bool) bool {
	t := time.NewTimer(limit)
	defer t.Stop()
	ping := time.NewTicker(pingTime)
	defer ping.Stop()
	for {
		if done(d.reap()) {
			return true
		}
		d.watchdog.ping(time.Now())
		select {
		case <-d.children:
			if done(d.lookAtChildren()) {
				return true
			}
		case s := <-d.signals: // the first one counts, also when what an earlier init left is ended
			d.end(s.ending, s.by)
		case <-d.requests:
		case <-d.stopped:
			d.lookAtPulse(d.cfs)
		case <-ping.C:
		case <-t.C:
			return false
		}
	}
}

// exit is the one way out: the machine, the namespace or this process ends.
func (d *initd) exit() int {
	if d.inWorld {
		return keeper.StatusEnding + int(d.ending)
	}
	if !d.isInit {
		return 0
	}
	if unix.Access(keeper.UnsavedMark, unix.F_OK) == nil {
		d.log.Error("the shutdown has failed: the last writes to CFS may be lost", "op", d.ending.String())
	}
	var synced atomic.Bool
	go func() { // nobody waits for it beyond syncTime: a dead disk may not keep the machine from ending
		unix.Sync()
		synced.Store(true)
		d.requests <- request{} // wakes await
	}()
	if !d.await(syncTime, func(bool) bool { return synced.Load() }) {
		d.log.Error("timed out syncing file systems", "op", "sync", "after", syncTime)
	}
	if d.machine && d.certain {
		_ = unix.Mount("", "/", "", unix.MS_REMOUNT|unix.MS_RDONLY, "")
	} else {
		unmount(d.mounts)
	}
	if d.ending == keeper.Reboot {
		d.watchdog.coverReboot()
	} else { // a halted machine must stay so, and the next kernel may lack the driver
		d.watchdog.close()
	}
	err := d.ending.Do()
	if d.ending == keeper.Kexec {
		d.log.Error("no kernel was loaded for kexec: an ordinary reboot follows", "op", d.ending.String(), "err", err)
		err = keeper.Reboot.Do()
	}
	d.log.Error("the kernel refused to halt or reboot", "op", d.ending.String(), "err", err)
	if d.machine { // returning would be a kernel panic
		for {
			time.Sleep(time.Hour)
		}
	}
	return 1
}
