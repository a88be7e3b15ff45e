/* A library for LD_PRELOAD that lets a user-mode Linux 6.1 run on a processor with more registers than it knows, as with AMX.
   The host takes the extended registers of a process only as a whole. So this fills in the unknown ones, which are unused. */
#include <cpuid.h>
#include <dlfcn.h>
#include <elf.h>
#include <stddef.h>
#include <string.h>
#include <sys/uio.h>

/* <sys/ptrace.h> has this number too, but declares the function with a variable list of arguments. */
#define PTRACE_SETREGSET 0x4205

static long (*next_ptrace)(int request, int pid, void *address, void *data);

/* Not on the stack, which is small in that kernel. Only one of its threads traces processes. */
static char whole[65536];
static unsigned whole_size;

__attribute__((constructor)) static void prepare(void) {
    unsigned other;
    __cpuid_count(0xd, 0, other, whole_size, other, other);
    next_ptrace = dlsym(RTLD_NEXT, "ptrace");
}

long ptrace(int request, int pid, void *address, void *data) {
    const struct iovec *known = data;
    if (request != PTRACE_SETREGSET || (size_t)address != NT_X86_XSTATE || known->iov_len >= whole_size)
        return next_ptrace(request, pid, address, data);
    memcpy(whole, known->iov_base, known->iov_len);
    struct iovec padded = {whole, whole_size};
    return next_ptrace(request, pid, address, &padded);
}
