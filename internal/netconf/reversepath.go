package netconf

import (
	"fmt"
	"os"
	"strings"
)

// LoosenReversePath lets an interface accept IPv4 packets whose replies leave by another one. It changes rp_filter
// only if that is strict.
func LoosenReversePath(link string) error {
	const strict, loose = "1", "2"
	path := func(link string) string { return "/proc/sys/net/ipv4/conf/" + link + "/rp_filter" }
	mode := func(link string) string {
		text, _ := os.ReadFile(path(link)) // the interface is gone
		return strings.TrimSpace(string(text))
	}
	if max(mode("all"), mode(link)) != strict { // as the kernel combines them
		return nil
	}
	if err := os.WriteFile(path(link), []byte(loose), 0); err != nil {
		return fmt.Errorf("loosen reverse-path filtering: %w", err)
	}
	return nil
}
