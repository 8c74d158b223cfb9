package emqx

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const builtInUsers = "authentication {mechanism = password_based, backend = built_in_database}\n"

func TestOptionsKeepTheirMeaningOrAreRefused(t *testing.T) {
	for _, c := range []struct{ option, refused, accepted string }{
		{"mq.enable", "true", "false"},
		{"streams.enable", "true", "false"},
		{"multi_tenancy.allow_only_managed_namespaces", "true", "false"},
		{"multi_tenancy.default_max_sessions", "10", "infinity"},
		{"delayed.enable", "true", "false"},
		{"file_transfer.enable", "true", "false"},
		{"flapping_detect.enable", "true", "false"},
		{"mqtt.exclusive_subscription", "true", "false"},
		{"mqtt.upgrade_qos", "true", "false"},
		{"mqtt.mqueue_store_qos0", "true", "false"},
		{"auto_subscribe.topics", "[{topic = a}]", "[]"},
		{"rule_engine.rules.r", "{sql = s}", "{sql = s, enable = false}"},
		{"bridges.mqtt.b", "{server = s}", "{server = s, enable = false}"},
		{"actions.http.a", "{connector = c}", "{connector = c, enable = false}"},
		{"sources.mqtt.s", "{connector = c}", "{connector = c, enable = false}"},
		{"cluster.links", "[{name = n}]", "[]"},
		{"listeners.tcp.default.messages_rate", `"10/s"`, "infinity"},
		{"listeners.ws.default.websocket.proxy_address_header", "x-forwarded-for", `""`},
		{"listeners.tcp.default.mountpoint", `"${username}/"`, `"site/a/"`},
		{"listeners.tcp.default.mountpoint", `"a@example.com/"`, `""`},
		{"authorization", "{sources = []}", "{sources = [], no_match = allow}"},
		{"authentication.password_hash_algorithm.name", "md5", "bcrypt"},
	} {
		_, err := Conf(builtInUsers+c.option+" = "+c.refused, "c", Deployment{})
		if err == nil || !strings.HasPrefix(err.Error(), "c:2: "+c.option) || strings.Contains(err.Error(), "unknown") {
			t.Errorf("%s = %s: %v", c.option, c.refused, err)
		}
		_, err = Conf(builtInUsers+c.option+" = "+c.accepted, "c", Deployment{})
		if err != nil {
			t.Errorf("%s = %s: %v", c.option, c.accepted, err)
		}
	}
}

func TestResultOfOption(t *testing.T) {
	for text, want := range map[string]string{
		"allow_anonymous = true":                                        "anonymous: false",
		"zone.external.enable_acl = on":                                 unknownToEMQX,
		"mqtt.max_mqueue_len = 0":                                       "max_queued_messages: 100000000",
		"listeners.tcp.default.bind = 1884":                             `"0.0.0.0:1884"`,
		`listeners.tcp.default.mountpoint = "${username}/"`:             `tenant: "${username}"`,
		"authentication.password_hash_algorithm.salt_position = suffix": "--hex-hash sha256:suffix",
	} {
		r, err := Conf(builtInUsers+text, "c", Deployment{ValidTenantNames: true})
		if err != nil {
			t.Errorf("%s: %v", text, err)
		} else if !strings.Contains(r.YAML(), want) {
			t.Errorf("%s: no %q in\n%s", text, want, r.YAML())
		}
	}
}

func TestSecurityProfiles(t *testing.T) {
	const acl = `{allow, {'and', [{security_profile, hardened}, {user, "a"}]}}. {allow, {security_profile, legacy}}.`
	dir := t.TempDir()
	err := os.WriteFile(filepath.Join(dir, "acl.conf"), []byte(acl), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	for profile, want := range map[string]string{
		"":       "",
		Legacy:   "0.0.0.0:1883 rules:\n    - allow: all\n",
		Hardened: "127.0.0.1:1883 rules:\n    - users: [a]\n      allow: all\n",
	} {
		d := Deployment{SecurityProfile: profile}
		got, _, _ := Rules(acl, "acl.conf", d)
		r, err := Conf(builtInUsers, filepath.Join(dir, "emqx.conf"), d)
		if err == nil {
			got = r.Config.Listeners["mqtt"].Address + " " + got
		}
		if got != want || err != nil && !strings.Contains(err.Error(), "--security-profile") {
			t.Errorf("profile %q: got %q and %v, want %q", profile, got, err, want)
		}
	}
	_, err = Conf("", "c", Deployment{SecurityProfile: Hardened})
	if err == nil {
		t.Error("a hardened listener without authenticators is imported")
	}
}
