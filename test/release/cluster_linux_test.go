package release

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
)

// machines is a script that boots three copies of this system on in-memory disks, with a network of
// their own, and installs the package $2 on each. It works in the directory $1. Afterwards, "on"
// runs a command on one machine, and "scp" copies files to one.
const machines = `set -e
base=$1
mount -t tmpfs none "$base" || exit 77
ip link add machines type bridge || exit 77
ip link set machines up
on() { nsenter -a -t "$(cat "$base/$1/pid")" env -i HOME=/root PATH=/usr/bin:/usr/sbin bash -ec "cd /srv; $2"; }
await() { for i in $(seq 600); do "$@" > /dev/null 2>&1 && return; sleep 0.1; done; "$@"; }
finish() {
  for host in a b c; do
    on $host 'journalctl -u millrace --no-pager -o cat | tail -n 60' || true
    kill -KILL "$(cat "$base/$host/pid")" || true
  done
}
trap finish EXIT
number=0
for host in a b c; do
  dir=$base/$host
  mkdir -p "$dir/upper" "$dir/work" "$dir/root"
  mount -t overlay overlay -o "lowerdir=/,upperdir=$dir/upper,workdir=$dir/work" "$dir/root" || exit 77
  cp "$2" "$dir/root/srv/millrace.deb"
  rm -f "$dir/root/etc/hostname" "$dir/root/etc/machine-id" "$dir/root/usr/sbin/policy-rc.d"
  touch "$dir/root/etc/machine-id"
  printf '192.0.2.1 a.example.com\n192.0.2.2 b.example.com mqtt.example.com\n192.0.2.3 c.example.com\n' > "$dir/root/etc/hosts"
  systemd-nspawn -q -D "$dir/root" --network-bridge=machines --register=no --keep-unit --machine="$host$$" --hostname=$host \
    -b -- --unit=basic.target < /dev/null > "$dir/console" 2>&1 &
  await pgrep -P $! -x systemd || { cat "$dir/console"; exit 77; }
  pgrep -P $! -x systemd > "$dir/pid"
  await on $host 'systemctl is-active basic.target'
  number=$((number + 1))
  on $host "ip address add 192.0.2.$number/24 dev host0; ip link set host0 up; dpkg -i millrace.deb"
  await on $host 'millrace queue list'
done
scp() {
  local host=${!#}
  (cd "$base/a/root/srv" && cp "${@:1:$#-1}" "$base/${host%%.*}/root${host#*:}")
  on "${host%%.*}" "chown -R millrace ${host#*:}"
}
`

// The production recipe forms a cluster from three machines on which the Debian package has already
// started a standalone node.
func TestProductionRecipeAfterInstalling(t *testing.T) {
	web, _ := releases(t)
	need.Root(t, "boot containers")
	for _, program := range []string{"systemd-nspawn", "unshare", "nsenter", "ip", "openssl", "dpkg"} {
		need.Program(t, program)
	}
	packages, _ := filepath.Glob(web + "/v0.9.0/*.deb") // the pattern is valid
	page, err := os.ReadFile(tree + "/docs/high-availability/production-cluster.md")
	if err != nil || len(packages) != 1 {
		t.Fatal(packages, err)
	}
	script, files := machines, []string{"millrace.yaml", "rules.yaml"}
	for _, block := range regexp.MustCompile("(?ms)^```(sh|yaml)\n(.*?)^```$").FindAllStringSubmatch(string(page), -1) {
		switch text := block[2]; {
		case block[1] == "yaml":
			script, files = script+`cat > "$base/a/root/srv/`+files[0]+"\" <<'END'\n"+text+"END\n", files[1:]
		case strings.Contains(text, "scp "):
			script += text
		case strings.HasPrefix(text, "millrace serve"):
			script += "for host in a b c; do on $host 'systemctl restart millrace'; done\n" +
				"for host in a b c; do await on $host 'millrace cluster status'; done\n"
		default:
			script += "on a '" + strings.ReplaceAll(text, "'", `'\''`) + "'\n"
		}
	}
	script += "on c 'millrace user list; millrace status'\n"
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	c := exec.CommandContext(ctx, "unshare", "--mount-proc", "--net", "--pid", "--fork", "--kill-child", "bash", "-c", script, "bash", t.TempDir(), packages[0])
	output, err := c.CombinedOutput()
	if c.ProcessState.ExitCode() == 77 {
		t.Skipf("this machine cannot boot containers:\n%s", output)
	}
	for _, text := range []string{"21.5", "applied version 2", "sensor-2", "no alarms", "holds no data"} {
		if err != nil || !strings.Contains(string(output), text) {
			t.Fatalf("want %q: %v\n%s", text, err, output)
		}
	}
}
