// Package socket describes a socket of TCP or UDP, and makes it again: its names and options, and by TCP_REPAIR
// (tcp(7)) the state of its connection. That packets find the new one is for package steer to see to. Of unix(7) it
// has the options.
//
// Describe changes nothing that the program or the peer could notice, but wants a connection that hears nothing
// (Deafen), and leaves it without a window to send into. State.Make makes a socket that is mute until State.Start.
//
// There are no goroutines and no locks. It must never let an old socket acknowledge what the new one has not got.
package socket
