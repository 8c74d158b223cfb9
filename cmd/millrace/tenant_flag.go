package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// With --tenant, a command takes and prints the names that the tenant's clients use. The admin API
// has only global names.

// globalizer returns the global form of a command's argument.
type globalizer func(t tenant.ID, local string) string

func globalQueue(t tenant.ID, name string) string {
	if t == "" {
		return name
	}
	return string(t) + ":" + name
}

// globalFilter is tenant.ID.Filter, but leaves an unset value empty.
func globalFilter(t tenant.ID, filter string) string {
	if filter == "" {
		return ""
	}
	return t.Filter(filter)
}

// globalClient returns the global form of a client ID, or of a destination such as $queue/NAME. It
// leaves an unset value empty.
func globalClient(t tenant.ID, id string) string {
	if strings.HasPrefix(id, "$queue/") {
		return t.Filter(id)
	} else if id == "" {
		return ""
	}
	return t.Qualify(id)
}

func globalClientOrAddress(t tenant.ID, name string) string {
	if _, err := netip.ParseAddr(name); err == nil {
		return name
	}
	return globalClient(t, name)
}

// bindWithTenant is like bind, and adds the flag --tenant. The globalizers translate the first
// arguments.
func (a *adminCommand) bindWithTenant(c *cobra.Command, runCommand func(args []string) error, globalizers ...globalizer) *cobra.Command {
	c.Flags().StringVar((*string)(&a.tenant), "tenant", "", "work within this `tenant`, with the names that its clients use")
	return a.bind(c, func(args []string) error {
		if a.tenant == "" {
			return runCommand(args)
		}
		if err := a.tenant.Check(); err != nil {
			return fmt.Errorf("invalid --tenant %q: %w", a.tenant, err)
		}
		for i := range min(len(args), len(globalizers)) {
			if a.tenant.Owns(args[i]) || c.Parent().Name() == "queue" && strings.HasPrefix(args[i], string(a.tenant)+":") {
				return fmt.Errorf("%s is already a global name; omit --tenant, or use the name that the tenant's clients use", printable(args[i]))
			}
			args[i] = globalizers[i](a.tenant, args[i])
		}
		return runCommand(args)
	})
}

// bindQueue is bindWithTenant for a command whose first argument is a queue.
func (a *adminCommand) bindQueue(c *cobra.Command, runCommand func(args []string) error) *cobra.Command {
	return a.bindWithTenant(c, runCommand, globalQueue)
}

// localName returns the form of a global client ID, topic or filter that the selected tenant uses.
func (a *adminCommand) localName(name string) string { return a.tenant.LocalFilter(name) }

// localText is like localName for the names within a sentence.
func (a *adminCommand) localText(text string) string {
	if a.tenant == "" || strings.Contains(text, "millrace ") { // a command must stay valid
		return text
	}
	return strings.NewReplacer(a.tenant.Qualify(""), "", tenant.SysPrefix+string(a.tenant)+"/", "").Replace(text)
}

// checkTenantExists returns an error if --tenant names no tenant. Call it when a result is empty.
func (a *adminCommand) checkTenantExists() error {
	if a.tenant == "" {
		return nil
	}
	err := a.call(a.ctx, http.MethodGet, adminapi.PathOf(tenantsPath, string(a.tenant)), nil, nil)
	if f, ok := errors.AsType[*apiError](err); ok && f.Code == "not_found" {
		return err
	}
	return nil
}

// findMessageTopic returns the topic of a message that matches filter in the list at path, or "".
func (a *adminCommand) findMessageTopic(path, filter string) string {
	var page adminapi.Page[struct{ Topic string }]
	query := url.Values{"filter": {filter}, "limit": {"1"}}
	if a.call(a.ctx, http.MethodGet, path+"?"+query.Encode(), nil, &page) != nil || len(page.Items) == 0 {
		return ""
	}
	return page.Items[0].Topic
}

// reportOmittedTenants checks whether a filter would match messages of tenants in the list at path.
// If so, it returns an error if the filter matched nothing, and otherwise prints a note.
func (a *adminCommand) reportOmittedTenants(path, filter string, hasMatched bool) error {
	if a.tenant != "" && !hasMatched {
		return a.checkTenantExists()
	}
	if tenant.IsGlobal(filter) || hasMatched && filter != "#" && filter != "+/#" {
		return nil
	}
	global := tenant.Prefix + "+/" + filter
	if strings.HasPrefix(filter, "$") {
		global = tenant.SysPrefix + "+/" + filter
	}
	t := tenant.OfTopic([]byte(a.findMessageTopic(path, global)))
	if t == "" {
		return nil
	}
	hint := fmt.Sprintf("omits the messages of tenants such as %s; add --tenant %s, or use the filter '%s' for all tenants", t, t, printable(global))
	if !hasMatched {
		return fmt.Errorf("'%s' matches nothing, because it %s", printable(filter), hint)
	}
	fmt.Fprintf(a.errs, "millrace: '%s' %s\n", printable(filter), hint)
	return nil
}

// findQueueInTenants returns a tenant that has a queue with the given local name, or "".
func (a *adminCommand) findQueueInTenants(name string) (found tenant.ID) {
	_ = eachPage(a.ctx, &a.adminFlags, queuesPath, "after", url.Values{"limit": {"1000"}}, func(list []adminapi.Queue) (bool, error) {
		for i := range list {
			if t, local := tenant.SplitQueue(list[i].Name); t != "" && local == name {
				found = t
				break
			}
		}
		return found == "", nil
	}) // an error only loses the suggestion
	return found
}
