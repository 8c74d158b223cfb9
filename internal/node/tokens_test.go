package node_test

import (
	"errors"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const tokenSecret = "a secret of at least thirty-two bytes"

func newTokenRig(t *testing.T) *nodetest.Rig {
	return nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) {
		c.Access.JWT.Secret, c.Access.JWT.Audience, c.Limits.RefusalDelay = tokenSecret, "any", 0
	})
}

func connectWithToken(r *nodetest.Rig, claims jwt.MapClaims) (*wire.Conn, mqtt.ReasonCode) {
	claims["sub"] = "carl"
	token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString([]byte(tokenSecret))
	if err != nil {
		r.T.Fatal(err)
	}
	return r.Connect(wire.Connect{Clean: true, Password: &token})
}

func TestAudience(t *testing.T) {
	r := newTokenRig(t)
	tokens := []any{"mqtt", []string{"payroll", "iot"}, "payroll", nil}
	for setting, accepted := range map[string]int{"mqtt": 1, "[mqtt, iot]": 2, "any": 4, "[any]": 4} {
		parsed, err := config.Parse("file", []byte("access: {jwt: {audience: "+setting+"}}"))
		if err != nil {
			t.Fatal(err)
		}
		r.Settings.Access.JWT.Audience = parsed.Access.JWT.Audience
		r.MustReload()
		for i, audience := range tokens {
			if _, code := connectWithToken(r, jwt.MapClaims{"aud": audience}); (code == mqtt.Success) != (i < accepted) {
				t.Errorf("audience %s: a token for %v gets %v", setting, audience, code)
			}
		}
	}
	r.Settings.Access.JWT.Audience = "mqtt,any"
	if r.Reload(r.Settings) == nil {
		t.Error("any is accepted in a list")
	}
	r.Settings.Access.JWT.Audience = ""
	for _, err := range []error{node.Check(r.Settings), r.Reload(r.Settings)} {
		if !errors.Is(err, config.ErrNoAudience) {
			t.Errorf("without an audience: got %v", err)
		}
	}
}

// A cluster cannot change its stored settings unless it runs, so only a standalone node stops.
func TestStoredSettingsWithoutAudience(t *testing.T) {
	cfg := config.Default().Completed()
	cfg.Access.JWT.Secret = tokenSecret
	stored := cfg.Document()
	if err := node.CheckChange(stored, stored, cfg); !errors.Is(err, config.ErrNoAudience) {
		t.Errorf("a standalone node gets %v", err)
	}
	cfg.Cluster.Address, cfg.Limits.MaxInflight = "127.0.0.1:1", 7
	if err := node.CheckChange(stored, cfg.Document(), cfg); err != nil {
		t.Errorf("an unrelated change gets %v", err)
	}
	cfg.Access.JWT.Issuer = "us"
	if err := node.CheckChange(stored, cfg.Document(), cfg); !errors.Is(err, config.ErrNoAudience) {
		t.Errorf("a change of access.jwt gets %v", err)
	}
}

func TestOmittedGroupsAreRefusedWhereTheyMatter(t *testing.T) {
	for name, change := range map[string]func(r *nodetest.Rig){
		"rule": func(r *nodetest.Rig) {
			r.Settings.Access.Rules = r.Write("rules.yaml", "rules: [{groups: guests, deny: all}, {allow: all}]")
		},
		"quota": func(r *nodetest.Rig) {
			r.Settings.Quotas = map[string]config.Quota{"guests": {Groups: []string{"guests"}}}
		},
	} {
		r := newTokenRig(t)
		omitted := []jwt.MapClaims{{"_claim_names": map[string]string{"groups": "src1"}}, {"hasgroups": true}}
		connected, code := connectWithToken(r, omitted[0])
		if code != mqtt.Success {
			t.Fatalf("while nothing names a group, the token gets %v", code)
		}
		next := *r.Settings
		r.Settings = &next
		change(r)
		r.MustReload()
		connected.Refused(byte(mqtt.NotAuthorized))
		for _, claims := range omitted {
			if _, code := connectWithToken(r, claims); code != mqtt.NotAuthorized {
				t.Errorf("%s: %v gets %v", name, claims, code)
			}
		}
		if _, code := connectWithToken(r, jwt.MapClaims{}); code != mqtt.Success {
			t.Errorf("%s: a user without groups gets %v", name, code)
		}
	}
}
