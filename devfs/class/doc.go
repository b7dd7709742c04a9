// Package class defines how a device can be used from another node: its Class, the reason if remote access is refused,
// and which ioctls are forwarded.
//
// An ioctl is forwarded only if the table lists it for the class. The ioctl number alone is insufficient: old numbers
// encode no size, some encode the wrong size, and drivers use the same number for different operations. An argument
// structure may also contain pointers or descriptors, which the kernel would resolve in the daemon that makes the
// call. Such ioctls must never be added to the table.
//
// The package has no state and no goroutines, and makes no system calls.
package class
