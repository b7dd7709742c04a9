"""A process for post-copy. It evaluates each input line and prints the result."""
import mmap, os, random, select, sys
from ctypes import CDLL, c_long

BASE, PAGE, PAGES, AREAS = 1 << 40, 4096, 2048, 4
SIZE = PAGES * PAGE
MMAP, MUNMAP, MREMAP, MADVISE, USERFAULTFD = 9, 11, 25, 28, 323
MAP_FIXED, MREMAP_TO = 0x10, 3
libc = CDLL(None)
areas = [BASE + a * SIZE for a in range(AREAS)]
spare = BASE + AREAS * SIZE
want = {(a, p): 1 + a * PAGES + p for a in range(AREAS) for p in range(PAGES)}


def call(*args):
    result = libc.syscall(*map(c_long, args))
    assert result != -1, args
    return result


def allocate(at, size):
    call(MMAP, at, size, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_PRIVATE | mmap.MAP_ANON | MAP_FIXED, -1, 0)


def word(a, p):
    return c_long.from_address(areas[a] + p * PAGE)


def fill():
    for page, value in want.items():
        word(*page).value = value


def userfaultfd():
    return call(USERFAULTFD, os.O_NONBLOCK)


def check(pages=want):
    for page in pages:
        assert word(*page).value == want[page], (page, word(*page).value, want[page])


def write(a, p):
    word(a, p).value = want[a, p] = random.getrandbits(60)


def discard(a, p):
    call(MADVISE, areas[a] + p * PAGE, PAGE, mmap.MADV_DONTNEED)
    want[a, p] = 0


def move(a):
    global spare
    call(MREMAP, areas[a], SIZE, SIZE, MREMAP_TO, spare)
    areas[a], spare = spare, areas[a]


def regrow(a):
    """Unmaps the last page of an area, and extends the area again."""
    call(MUNMAP, areas[a] + SIZE - PAGE, PAGE)
    call(MREMAP, areas[a], SIZE - PAGE, SIZE, 0)
    want[a, PAGES - 1] = 0


def fork(pages=want):
    if not os.fork():
        check(pages)
        os._exit(0)
    assert os.wait()[1] == 0


def churn():
    """Changes the memory until there is input. Few accesses are to new pages, so most pages stay missing."""
    print("churning")
    while not select.select([0], [], [], 0)[0]:
        a, p = random.randrange(AREAS), random.randrange(PAGES)
        discard(a, p), move(a), regrow(a), write(a, p % 64)
        fork([(a, p), (a, p % 64), (a, random.randrange(PAGES))])


allocate(BASE, AREAS * SIZE)
for line in sys.stdin:
    print(eval(line))
