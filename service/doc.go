// Package service decides which nodes run the distribution's services.
//
// On each node, a systemd generator (Generate) finds the services that have a placement ([X-SSI] in their unit
// files) and makes each unit conditional on a flag file in flagDir. The node daemon (Services) maintains the flag
// files. The registry records which nodes hold a service (api.ServiceState). Each node claims the unclaimed services
// that are placed on it (Decide), and releases any other service after stopping it.
//
// A dead node's claims are released once the other nodes have cleaned up after it. By then its lease has expired and
// fencing has stopped its services. If the node daemon is dead or frozen, Guard stops them instead. Guard runs in
// the process that supervises systemd, or in the relay daemon if systemd is the machine's init.
//
// Each node monitors the services that it holds (monitor.go). Observations become failures (health.go), which are
// counted in the registry and cause a restart or a move (recovery.go).
//
// Dependencies between units (graph.go) have two consequences. Services without a placement follow the placed service
// that affects them (group.go). The Relay turns a request of systemctl into jobs on all nodes that it concerns
// (transaction.go, spread.go), and records stops in the registry (stopped.go).
//
// # Goroutines and locks
//
//	Run          watches the registry, membership and unit files, and waits for the other goroutines
//	extend       extends the services' lease
//	review       clears failures that have been resolved
//	monitor      inspects the services, and has one goroutine per running health check
//	upkeep       creates runtime files and places followers after a reload
//	begin        one per service that is starting or stopping
//	Services.mu  a leaf lock, but held while accessing files in /run and /sys
//
// # Limits
//
// At most maxUnits services have their own placement. systemd must start or stop a service within jobTime.
//
// The package must never start a service that another node may still be running.
package service
