// Package world runs the distribution's services in the systemd namespace ("world" in identifiers and commands).
// This is a PID namespace whose PID 1 is the distribution's unmodified systemd, and which shares the machine's
// devices, network, cgroups and mounts. User sessions and the daemons that serve them also run there, so a process
// has the same PID in ps(1), systemctl(1) and its PID file. ssi remains PID 1 of the machine.
//
//	ssi init              PID 1 of the machine
//	└ ssi world           Run: creates the namespace, and recreates it after a crash; service.Guard
//	  ├ ssi world inside  PID 1 of the namespace: Inside, then systemd, then Ended once the services have stopped
//	  └ ssi init          keeper.WorldPID: supervises node, mount, spawn, rexecd, getty and initctl
//
// Inside waits, with a timeout, for the node to serve. It also waits for the root file system. If the root has no
// systemd, Inside keeps running and starts the inittab(5) entries. systemd is told that it runs in a container,
// because ssi manages drivers, clock, network and consoles. A generator in package service selects the units that
// start on this node, and a relay unit forwards systemctl(1) requests to the node that runs a unit (offerOrders). If
// systemd is already the machine's init, that instance is used (Adopt).
//
// Every shutdown follows the same order: systemd stops its services, the inner init stops user processes and
// daemons, Run ends the namespace, and PID 1 shuts down the machine.
//
// # Goroutines and limits
//
// Run starts service.Guard, takeOrders and a goroutine whose thread is the parent of both processes, and waits for
// all three. Inside has one goroutine, which executes systemd. There are no locks. After maxCrashes consecutive
// short runs, or one run in which it never accepted requests, systemd is not restarted until Resume is called.
//
// PID 1 of the namespace must never exit on its own, because that kills every process in the namespace.
package world
