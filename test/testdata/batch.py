"""Writes a C program of so many files, each of so many functions, and its Makefile, into the working directory."""
import sys

files, functions = map(int, sys.argv[1:])
for f in range(files):
    with open(f"f{f}.c", "w") as out:
        for n in range(functions):
            print(f"unsigned f{f}_{n}(unsigned x) {{ unsigned a[16] = {{x}};",
                  f"for (int i = 1; i < 16; i++) a[i] = a[i - 1] * {2 * n + 3} + (x >> i) % {f + 3};",
                  f"for (int i = 0; i < 16; i++) x = x & 1 ? x + a[i] / {n + 3} : x ^ a[15 - i]; return x; }}", file=out)
with open("main.c", "w") as out:
    print("#include <stdio.h>\nint main(void) { unsigned x = 1;", file=out)
    for f in range(files):
        print(f"unsigned f{f}_0(unsigned); x = f{f}_0(x);", file=out)
    print('printf("%u\\n", x); }', file=out)
with open("Makefile", "w") as out:
    print("CFLAGS = -O2\nmain: main.o", *(f"f{f}.o" for f in range(files)), file=out)
