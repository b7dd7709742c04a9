// Package test contains the system tests, which run the real binary and real processes on lab nodes. Each directory
// covers one area, and package harness is their shared set-up. The tests need root; see docs/testing.md.
//
// Each test has its own lab. Several tests run in parallel, because they mostly wait for leases to expire. With
// -race, the binary on the nodes also uses the race detector: a race reported on a console fails the test, and a
// race in a command makes it exit with status 66.
package test
