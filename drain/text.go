package drain

import (
	"fmt"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

// Name returns the words with which a sentence about a job begins.
func Name(job api.Job) string {
	if _, away := job.Away[job.PID]; away && job.Name == "" {
		return fmt.Sprintf("Job %d", job.PID)
	} else if n := len(job.PIDs) + len(job.Away); n > 1 {
		return fmt.Sprintf("Job %d (%q, %d processes)", job.PID, job.Name, n)
	}
	return fmt.Sprintf("Job %d (%q)", job.PID, job.Name)
}

// Pause returns the longest time for which a process was frozen.
func (m *Move) Pause() (longest time.Duration) {
	for _, one := range m.Migrations {
		longest = max(longest, time.Duration(one.Frozen)*time.Microsecond)
	}
	return longest
}

// Describe returns a sentence for users.
func (m *Move) Describe(dryRun bool) string {
	var size int64
	for _, one := range m.Migrations {
		size += one.Bytes
	}
	first := m.Migrations[0]
	where := fmt.Sprintf("from node %d to node %d, with %.1f MiB", first.From, first.To, float64(size)/(1<<20))
	for _, addr := range m.Job.Addresses {
		where += fmt.Sprint(" and the address ", addr)
	}
	if dryRun {
		return fmt.Sprintf("%s could move %s.", Name(m.Job), where)
	}
	return fmt.Sprintf("%s has moved %s; it paused for %.1f ms.", Name(m.Job), where, m.Pause().Seconds()*1000)
}

// Describe returns a sentence for each thing that would end with the node.
func (r *Result) Describe(node id.Node) (lines []string) {
	for _, job := range r.Logins {
		lines = append(lines,
			fmt.Sprintf("The login of user %d (process %d) ends with node %d.", job.UID, job.PID, node))
	}
	for _, left := range r.Jobs {
		format := "%s depends on node %d: %s"
		if left.Forced && r.dryRun {
			format = "%s would run elsewhere, but lose what it still uses on node %d: %s"
		} else if left.Forced {
			format = "%s runs elsewhere, but loses what it still uses on node %d: %s"
		}
		lines = append(lines, fmt.Sprintf(format, Name(left.Job), node, left.Reason))
	}
	for _, object := range r.Objects {
		lines = append(lines, fmt.Sprintf("Node %d has %s.", node, object))
	}
	return lines
}
