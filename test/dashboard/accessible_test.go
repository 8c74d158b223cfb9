package dashboard

import (
	"os"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/millrace-mq/millrace/test/support/tier"
)

// axe-core reports no serious accessibility problem in any view, in the light or dark theme.
func TestAccessible(t *testing.T) {
	tier.SkipInGate(t, "audits every view in a browser")
	packages(t)
	axe, err := os.ReadFile("js/node_modules/axe-core/axe.min.js")
	if err != nil {
		t.Fatal(err)
	}
	s := start(t, "connectors.cloud.url=mqtt://127.0.0.1:1", "connectors.cloud.out=#")
	s.createQueue("orders", 3)
	s.createQueue("acme:jobs", 0)
	s.connects("lamp")
	at := s.publishAndWait("plant/tank", `{"level": 40}`)
	s.publishAndWait("plant/tank", `{"level": 41}`)
	p := open(t, s.url, "/")
	evaluate[chromedp.Void](p, "%s", axe)
	for _, route := range []string{
		"/", "/timeline", "/explain?about=lamp", "/tenants", "/tenants/acme", "/clients?view=busiest", "/clients", "/clients/lamp", "/queues", "/queues/orders", "/queues/orders/messages", "/queues/orders/letters", "/queues/orders/partitions", "/queues/orders/settings", "/connectors", "/connectors/cloud", "/topics/retained", "/topics?topic=plant/tank&versus=" + at, "/access?publish=a", "/access/users", "/access/rules", "/access/bans", "/access/keys", "/access/audit", "/settings", "/settings?search=max", "/cluster", "/try", "/explain",
	} {
		p.goes(route)
		if !p.until(`document.querySelector('h1') && !document.querySelector('.waiting')`) {
			t.Fatalf("%s is never there: %s", route, p.text())
		}
		// In the dark scheme, run only the rules that depend on color.
		for scheme, rules := range map[string]string{"light": "undefined", "dark": "['color-contrast', 'link-in-text-block']"} {
			for _, found := range evaluate[[]string](p, `(document.documentElement.style.colorScheme = %q, axe.run({ resultTypes: ['violations'], runOnly: %s })).then((r) =>
				r.violations.filter((v) => /serious|critical/.test(v.impact)).map((v) => v.id + ': ' + v.help + ': ' + v.nodes.map((n) => n.html).slice(0, 3).join(' ')))`, scheme, rules) {
				t.Errorf("%s, %s: %s", route, scheme, found)
			}
		}
	}
}
