package nfsd

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
)

// Groups tells the kernel in which groups users are. A request names 16 at most; of users that the kernel was not told
// of these count. It is to be called again when a user's groups change.
func Groups(of map[uint32][]uint32) error {
	for user, groups := range of {
		var b strings.Builder
		for _, g := range groups {
			fmt.Fprintf(&b, " %d", g)
		}
		if err := order(filepath.Join(caches, "auth.unix.gid", "channel"),
			fmt.Sprintf("%d %s %d%s", user, forever, len(groups), b.String())); err != nil {
			return err
		}
	}
	return nil
}

// Membership is the groups of each user, his own one first, as passwd(5) and group(5) have them. Lines that make no
// sense are left out, as by the C library.
func Membership(passwd, group string) map[uint32][]uint32 {
	others := map[string][]uint32{}
	for line := range strings.Lines(group) {
		if f := strings.Split(strings.TrimSpace(line), ":"); len(f) == 4 {
			gid, err := strconv.ParseUint(f[2], 10, 32)
			for user := range strings.SplitSeq(f[3], ",") {
				if err == nil && user != "" {
					others[user] = append(others[user], uint32(gid))
				}
			}
		}
	}
	of := map[uint32][]uint32{}
	for line := range strings.Lines(passwd) {
		f := strings.Split(strings.TrimSpace(line), ":")
		if len(f) != 7 {
			continue
		}
		uid, err := strconv.ParseUint(f[2], 10, 32)
		gid, gerr := strconv.ParseUint(f[3], 10, 32)
		if _, known := of[uint32(uid)]; err == nil && gerr == nil && !known {
			of[uint32(uid)] = append([]uint32{uint32(gid)}, others[f[0]]...)
		}
	}
	return of
}
