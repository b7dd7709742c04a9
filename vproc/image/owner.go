package image

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// An authentic image has the rights that its processes once had. Their user may have lost some since.

// Rights are those of a user other than root who restarts a job.
type Rights struct {
	sys.Credentials
	Inheritable, Bounding uint64
	NoNewPrivs            bool
	Nice                  int32
	Limits                []proc.Rlimit // by resource
	OOMScore              int           // oom_score_adj
	LoginUser             *uint32
}

// ReadAttributes fills in OOMScore and LoginUser from a process.
func (u *Rights) ReadAttributes(pid int) error {
	text, err := proc.File(pid, "oom_score_adj")
	u.OOMScore, u.LoginUser = scoreIn(text), loginUserOf(pid)
	return err
}

func scoreIn(text []byte) int {
	score, _ := strconv.Atoi(strings.TrimSpace(string(text))) // the kernel has written it
	return score
}

// Restrict fails if a process would have a right that the user lacks. Otherwise it gives the process the user's login
// UID, and adds the user's supplementary groups, because a group can also deny access.
func (u *Rights) Restrict(p *Process) error {
	for _, check := range []func(*Process) error{u.checkIDs, u.checkCapabilities, u.checkLimits, u.checkPriority} {
		if err := check(p); err != nil {
			return err
		}
	}
	c := p.Credentials
	add := func(group uint32) {
		if !slices.Contains(c.Groups[3:], uint64(group)) {
			c.Groups = append(c.Groups, uint64(group))
		}
	}
	for _, group := range u.Groups {
		add(group)
	}
	add(u.GID)
	p.LoginUser = u.LoginUser
	return nil
}

func (u *Rights) checkIDs(p *Process) error {
	if err := p.checkOneUser(); err != nil {
		return err
	}
	for _, user := range p.Credentials.Users {
		if user != uint64(u.UID) {
			return fmt.Errorf("it belongs to user %d; only that user and root may restart it", user)
		}
	}
	for _, group := range p.Credentials.Groups {
		if group != uint64(u.GID) && !slices.Contains(u.Groups, uint32(group)) {
			return fmt.Errorf("it has group %d, but the caller does not", group)
		}
	}
	return nil
}

func (u *Rights) checkCapabilities(p *Process) error {
	c := p.Credentials
	if c.Permitted|c.Effective|c.Ambient|c.Inheritable&^u.Inheritable != 0 {
		return errors.New("it has capabilities; only root may restart it")
	} else if c.Bounding&^u.Bounding != 0 {
		return errors.New("it has a larger capability bounding set than the caller")
	}
	mayGain := func(t *Thread) bool { return t.Settings[unix.PR_SET_NO_NEW_PRIVS] == 0 }
	if u.NoNewPrivs && slices.ContainsFunc(p.Threads, mayGain) {
		return errors.New("the caller has no_new_privs, but the process does not")
	}
	return nil
}

// limitName returns the name of a resource of getrlimit(2), as prlimit(1) shows it.
func limitName(resource int) string {
	names := strings.Fields("CPU FSIZE DATA STACK CORE RSS NPROC NOFILE MEMLOCK AS LOCKS SIGPENDING MSGQUEUE NICE " +
		"RTPRIO RTTIME")
	if resource >= len(names) {
		return strconv.Itoa(resource)
	}
	return names[resource]
}

func (u *Rights) checkLimits(p *Process) error {
	if len(p.Limits) != 2*len(u.Limits) || len(u.Limits) <= unix.RLIMIT_RTPRIO {
		return errors.New("its resource limits cannot be compared with the caller's")
	}
	for resource, l := range u.Limits {
		if hard := p.Limits[2*resource+1]; hard > l.Max {
			return fmt.Errorf("its hard limit %s exceeds the caller's, which is %d; see prlimit(1)",
				limitName(resource), l.Max)
		}
	}
	// Any user can get the score 0 from onnode.
	if score := scoreIn(p.Tunables["oom_score_adj"]); score < min(u.OOMScore, 0) {
		return fmt.Errorf("its OOM score adjustment, %d, is below the caller's", score)
	}
	return nil
}

// checkPriority applies the rules of sched(7).
func (u *Rights) checkPriority(p *Process) error {
	const niceBase, niceLevels = 20, 40
	lowest := min(u.Nice, niceBase-int32(min(u.Limits[unix.RLIMIT_NICE].Max, niceLevels)))
	for _, t := range p.Threads {
		var attr unix.SchedAttr
		if _, err := binary.Decode(t.Scheduling, binary.NativeEndian, &attr); err != nil {
			return ErrDamaged
		}
		if attr.Policy == unix.SCHED_DEADLINE || uint64(attr.Priority) > u.Limits[unix.RLIMIT_RTPRIO].Max {
			return fmt.Errorf("thread %d has a real-time priority that the caller may not use", t.Tid)
		} else if attr.Nice < lowest {
			return fmt.Errorf("thread %d has the nice value %d, which the caller may not use", t.Tid, attr.Nice)
		}
	}
	return nil
}
