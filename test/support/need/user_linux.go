package need

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
)

// OrdinaryUser is for programs that refuse to run as root. It returns the process attributes that
// start the program as an ordinary user, and makes dir writable for that user. The result is nil if
// the test does not run as root. The program must accept --version.
func OrdinaryUser(t testing.TB, program, dir string) *syscall.SysProcAttr {
	t.Helper()
	if os.Geteuid() != 0 {
		return nil
	}
	const nobody = 65534
	asRoot := []syscall.SysProcIDMap{{ContainerID: nobody, HostID: 0, Size: 1}}
	// First try to run as the unprivileged user "nobody". That fails if only root can read the
	// repository. In that case, fall back to a user namespace.
	for _, user := range []*syscall.SysProcAttr{
		{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}},
		{Cloneflags: syscall.CLONE_NEWUSER, UidMappings: asRoot, GidMappings: asRoot},
	} {
		c := exec.Command(program, "--version")
		c.Dir, c.SysProcAttr = "/", user
		if c.Run() == nil && (user.Credential == nil || os.Chown(dir, nobody, nobody) == nil) {
			return user
		}
	}
	skip(t, "cannot run "+program+" as a user other than root")
	return nil
}
