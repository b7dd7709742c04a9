// Package class says what can be done with a device from another node: of which Class it is, why it is refused if it
// is, and which of its ioctls travel.
//
// An ioctl travels only if the table has it for the class. Its number does not tell enough: old ones carry no size,
// some lie about it, drivers use the same number for different things, and a structure may hold pointers or
// descriptors, which would be taken for those of the role that makes the call. Nothing of that kind may ever get into
// the table.
//
// The package has no state and no goroutines, and makes no system calls.
package class
