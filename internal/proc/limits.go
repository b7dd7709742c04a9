package proc

import (
	"errors"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// LimitsOf reads the resource limits of a process, in the order of their numbers: prlimit(2) would need
// CAP_SYS_RESOURCE.
func LimitsOf(pid int) ([]Rlimit, error) {
	b, err := File(pid, "limits")
	if err != nil {
		return nil, err
	}
	return parseLimits(string(b))
}

// parseLimits reads the table of proc_pid_limits(5): a line for each resource in
// the order of their numbers, in columns of 26, 21 and 21 characters.
func parseLimits(table string) ([]Rlimit, error) {
	var list []Rlimit
	for i, line := range strings.Split(strings.TrimSuffix(table, "\n"), "\n") {
		if i == 0 {
			continue // the heading
		}
		if len(line) < 68 {
			return nil, errors.New("unexpected format of /proc/PID/limits")
		}
		cur, err := parseLimit(line[26:47])
		if err != nil {
			return nil, err
		}
		max, err := parseLimit(line[47:68])
		if err != nil {
			return nil, err
		}
		list = append(list, Rlimit{Resource: uint8(i - 1), Cur: cur, Max: max})
	}
	return list, nil
}

func parseLimit(s string) (uint64, error) {
	if s = strings.TrimSpace(s); s == "unlimited" {
		return unix.RLIM_INFINITY, nil
	}
	return strconv.ParseUint(s, 10, 64)
}
