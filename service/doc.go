// Package service has the cluster decide where services of the distribution run.
//
// A generator of systemd (Generate) reads on each node which services have a place ([X-SSI] of their unit files), and
// has their units start only if a file for them is in flagDir. The node daemon (Services) keeps those files: the
// registry says which nodes hold a service (api.ServiceState), each node takes what belongs to it and is free
// (Decide), and gives up what does not after it has stopped there. A node that dies loses what it held when the others
// have cleaned up after it; by then its lease has ended, and with that its services: the fence ends them, or Guard, in
// the process that runs systemd (where that is the init of the machine: in the relay), if the node daemon is gone or
// stands still.
//
// # Goroutines and locks
//
//	Run         looks at registry, members and unit files, and waits for the others
//	extend      extends the lease of the services
//	review      forgets failures that are over
//	begin       one for each service that starts or stops
//	Services.mu a leaf, but for files of /run and /sys
//
// # Limits
//
// maxUnits services have a place of their own. systemd has jobTime to start or stop one.
//
// It must never start what another node may still run.
package service
