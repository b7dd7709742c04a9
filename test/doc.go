// Package test contains the system tests, which run the real binary and real processes on lab nodes. Each file
// covers one aspect of user-visible behaviour. The tests need root.
//
// Each test has its own lab. Several tests run in parallel, because they mostly wait for leases to expire. With
// -race, the binary on the nodes also uses the race detector: a race reported on a console fails the test, and a
// race in a command makes it exit with status 66.
package test
