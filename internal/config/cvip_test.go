package config

import (
	"strings"
	"testing"
)

func TestCVIP(t *testing.T) {
	const one = "address = [\"10.0.0.50\"]\n"
	for text, says := range map[string]string{
		one + `directors = ["1", "node2.example.org", "web"]`:        "",
		one + "forwarding = \"masquerade\"\ngateway = \"10.1.0.1\"":  "",
		`address = "10.0.0.50"`:                                      "f:2:1: cvip.address",
		`address = ["10.0.0.50:80"]`:                                 "f:2:1: cvip.address: \"10.0.0.50:80\": must be an IPv4 or global IPv6 address",
		`address = ["10.0.0.50", "fd00::50"]`:                        "",
		`address = ["fd00::50", "FD00:0::50"]`:                       "listed twice",
		`address = ["fe80::50"]`:                                     "global IPv6",
		`address = ["::ffff:10.0.0.50"]`:                             "global IPv6",
		`address = ["ff02::1"]`:                                      "not a usable host address",
		one + "forwarding = \"masquerade\"\ngateway = \"fd00::1\"":   "same IP version",
		`address = ["127.0.0.1"]`:                                    "not a usable host address",
		`address = ["224.0.0.1"]`:                                    "not a usable host address",
		`address = ["10.0.0.50", "10.0.0.50"]`:                       "listed twice",
		"address = [" + strings.Repeat(`"10.0.0.50",`, 9) + "]":      "at most 8",
		one + `interface = "lo"`:                                     "f:3:1: cvip.interface",
		one + `forwarding = "nat"`:                                   "the methods are: direct, masquerade",
		one + `forwarding = "masquerade"`:                            "f:3:1: cvip.forwarding: masquerade needs a gateway",
		one + `gateway = "10.1.0.1"`:                                 `requires forwarding = "masquerade"`,
		one + "forwarding = \"masquerade\"\ngateway = \"10.0.0.50\"": "f:4:1: cvip.gateway: 10.0.0.50 is a virtual address",
		one + `directors = ["0"]`:                                    "not a node number",
		one + `directors = ["1000"]`:                                 "not a node number",
		one + `directors = ["a b"]`:                                  "not a node number",
	} {
		_, err := Parse("f", "[cvip]\n"+text)
		if (err == nil) != (says == "") || err != nil && !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v, want %q", text, err, says)
		}
	}
}
