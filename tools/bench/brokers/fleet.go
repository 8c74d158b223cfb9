package brokers

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// WithUsers returns a copy of the Builder whose Millrace and Mosquitto require a user from the
// given password file.
func (b *Builder) WithUsers(file string) *Builder {
	other := b.With("--set", "access.users="+file)
	other.lines += "allow_anonymous false\npassword_file " + file + "\n"
	return other
}

// WithRules returns a copy of the Builder whose Millrace and Mosquitto apply the given ACL file.
func (b *Builder) WithRules(file string) *Builder {
	other := b.With("--set", "access.rules="+file)
	other.lines += "acl_file " + file + "\n"
	return other
}

// WithTLS returns a copy of the Builder whose Millrace and Mosquitto use TLS on their client port.
func (b *Builder) WithTLS(certFile, keyFile string) *Builder {
	other := b.With("--set", "listeners.mqtt.type=mqtts", "--set", "listeners.mqtt.tls.cert="+certFile, "--set", "listeners.mqtt.tls.key="+keyFile)
	other.lines += "certfile " + certFile + "\nkeyfile " + keyFile + "\n"
	return other
}

// WithDefaultLimits returns a copy of the Builder that runs Mosquitto with Mosquitto's default
// limits on queued and in-flight messages. Millrace always runs with its own default limits.
func (b *Builder) WithDefaultLimits() *Builder {
	other := b.With()
	other.lines += "max_queued_messages 1000\nmax_inflight_messages 20\n"
	return other
}

// OnCore returns a copy of the Builder whose brokers run on one CPU core only. It needs taskset.
func (b *Builder) OnCore(core int) *Builder {
	other := b.With()
	other.prefix = []string{"taskset", "-c", fmt.Sprint(core)}
	return other
}

// BuildCommit builds Millrace at a commit of the repository, without profile-guided optimization,
// and returns the path of the binary.
func (b *Builder) BuildCommit(ctx context.Context, commit string) (string, error) {
	dir, err := os.MkdirTemp(b.dir, "source")
	if err != nil {
		return "", err
	}
	archive, binary := filepath.Join(dir, "source.tar"), filepath.Join(dir, "bin", "millrace")
	for _, args := range [][]string{
		{"git", "-C", b.root, "archive", "-o", archive, commit},
		{"tar", "-C", dir, "-xf", archive},
		{"go", "-C", dir, "build", "-trimpath", "-tags", "grpcnotrace", "-o", binary, "./cmd/millrace"},
	} {
		if out, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput(); err != nil {
			return "", fmt.Errorf("failed to build commit %s: %s: %w: %s", commit, args[0], err, bytes.TrimSpace(out))
		}
	}
	return binary, nil
}
