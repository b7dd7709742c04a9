package detour

// Thresholds in rounds, each of which sends at most one echo per network.
const (
	deadAfter   = 3  // unanswered echoes before a network is abandoned
	usableAfter = 2  // answered echoes before another network is used
	returnAfter = 20 // answered echoes before traffic leaves a working detour, so that a flapping link is avoided
)

// choice decides which network carries the traffic to one peer. Network 0 is the first interconnect.
type choice struct {
	current int
	streaks []int // by network: the number of consecutive answers, or the negated number of consecutive losses
}

// tests reports whether the next round sends an echo on a network.
func (c *choice) tests(network int) bool {
	return network == 0 || network == c.current || c.streaks[c.current] < 0
}

// record ends a round. answered tells, for each network, whether its echo has returned.
func (c *choice) record(answered []bool) {
	tested := make([]bool, len(c.streaks))
	for i := range tested {
		tested[i] = c.tests(i)
	}
	for i, streak := range c.streaks {
		switch {
		case !tested[i]:
			c.streaks[i] = 0
		case answered[i]:
			c.streaks[i] = min(max(streak, 0)+1, returnAfter)
		default:
			c.streaks[i] = max(min(streak, 0)-1, -deadAfter)
		}
	}
	if c.streaks[0] == returnAfter {
		c.current = 0
	}
	// If nothing answers, the peer or its daemon is down, and the route stays as it is.
	for i := 0; i < len(c.streaks) && c.streaks[c.current] == -deadAfter; i++ {
		if c.streaks[i] >= usableAfter {
			c.current = i
		}
	}
}
