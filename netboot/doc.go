// Package netboot boots the cluster's other machines over the network. The leader answers their firmware, serves
// them a kernel and initramfs, and admits them. This package connects its subpackages and leaves their decisions to
// them.
//
// Service.Work serves DHCP, router advertisements, TFTP and HTTP while this node is the leader
// (cluster.Config.InitWork). Everything that the next leader needs is replicated. The registry holds the leases and
// the list of boot files with their SHA-256. Every node that can become leader holds the files, which Service.Mirror
// fetches over HTTP and verifies against the list. The first leader builds the files from its own kernel, modules
// and binary. A new leader serves immediately, without unpacking or rereading its copies, and builds the unified
// kernel image, which names the server, in the background. The node that exports the shared root sends the leader
// newer files (Service.Offer).
//
// Besides the generic initramfs, one is built in the background for each hardware class in the machine table
// (followClasses). Machines get the generic initramfs until theirs is ready, or if it cannot be built.
//
// Service.Refresh replaces the files after a kernel upgrade. The previous kernel stays in the list, for machines that
// fail to start the new one (attempts).
//
// Service.FetchNext lets a running machine get its next kernel as its boot loader would, for kexec.
//
// Service.Build creates the boot files and runs as long as the node does, so a build continues after leadership
// ends. If a file is replaced while being served, the service restarts and rechecks all files.
//
// Goroutines: serve waits for those of the servers; Work, Mirror and Build run in their callers' goroutines. The
// locks of addresses, known, builds and attempts are leaf locks. The only other lock is offering, which Work waits
// for once.
//
// Limits, besides those of the subpackages: loader.MaxImage bytes per boot file, maxFiles entries in the list, and
// maxBuilds classes queued for building.
//
// The package must never serve on an interface that is not configured for it, offer an unverified file, or prevent
// the node from running: failures are logged and retried.
package netboot
