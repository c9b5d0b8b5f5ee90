/* Preloaded into a program that cannot call fork() itself, because `fork` is
 * unsafe in Rust: getppid() forks. It returns 0 in the child, and the child's
 * process number in the parent.
 *
 * While the working directory has a file named `no-threads`, no thread starts.
 * A real limit would not apply to root. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <unistd.h>

pid_t getppid(void) { return fork(); }

int pthread_create(pthread_t *thread, const pthread_attr_t *options, void *(*run)(void *), void *argument) {
  if (access("no-threads", F_OK) == 0) return EAGAIN;
  return ((__typeof__(&pthread_create))dlsym(RTLD_NEXT, "pthread_create"))(thread, options, run, argument);
}
