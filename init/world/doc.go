// Package world runs the services of the distribution: its own, unmodified systemd as process 1 of a PID namespace,
// with the machine's devices, network, cgroups and mounts. People live there, too, and the roles that serve them: a
// process has one number, in ps(1), systemctl(1) and its PID file. ssi stays process 1 of the machine.
//
//	ssi init              process 1 of the machine
//	└ ssi world           Run: makes the namespace, anew after a crash; service.Guard
//	  ├ ssi world inside  process 1 there: Inside; then systemd; when that has stopped its services, Ended
//	  └ ssi init          keeper.WorldPID: has the roles node, mount, spawn, rexecd, getty and initctl
//
// Inside waits until the node serves or has had the time to, and until the root is there. In a root without systemd it
// stays, and runs the entries of inittab(5). systemd is told that it is in a container: drivers, clock, network and
// consoles belong to ssi. Package service says which units start here, by a generator, and a unit passes on what
// systemctl(1) says to where they run (offerOrders). On a machine whose init is systemd, that one is the world
// (Adopt).
//
// Whoever asks for the end of the machine, systemd stops its services first; then the role init in there ends users
// and roles, Run the namespace, and process 1 the machine.
//
// # Goroutines, limits
//
// Run has one whose thread is the parent of both processes, service.Guard and takeOrders; it
// waits for all. Inside has one that becomes systemd. There are no locks. After maxCrashes short lives in a row, or
// one in which it took no order, systemd is not started until somebody says so (Resume).
//
// Process 1 of the world must never end by itself: all would end with it.
package world
