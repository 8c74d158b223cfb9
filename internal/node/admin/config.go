package admin

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

// A Configurator gives the API access to a node's settings. It is safe for concurrent use.
type Configurator interface {
	Store() *configuration.VersionStore
	// Read returns this node's copy of the current cluster settings.
	Read() *configuration.State
	// ReadOwn loads the node's own configuration again, without applying it.
	ReadOwn() (*configuration.Own, error)
	// Check validates cluster settings on this node.
	Check(config.Document) (adminapi.ConfigCheck, error)
	// Apply returns when this node has tried to put its copy into effect. If rereads is true, it
	// also reads the secrets and files of a version that is already in effect.
	Apply(rereads bool)
	Status() *adminapi.ConfigStatus
}

const maxConfigComment = 200

func confirmationOf(all, risks bool) adminapi.Confirmation {
	switch {
	case all:
		return adminapi.ConfirmsAll
	case risks:
		return adminapi.ConfirmsRisks
	}
	return adminapi.ConfirmsNothing
}

func (a *api) registerConfigEndpoints() {
	const c = prefix + "config"
	registerJSON(a, endpoint{request: "GET " + c, role: adminauth.Admin, summary: "List the settings in effect on each node, with secrets masked"}, a.listSettings)
	registerJSON(a, endpoint{request: "POST " + c, role: adminauth.Admin, summary: "Preview or apply a change of the cluster settings, all or nothing", maxBodyBytes: maxImportBytes, timeout: longTimeout}, a.changeConfig)
	registerJSON(a, endpoint{request: "GET " + c + "/history", role: adminauth.Admin, summary: "List the recent versions of the cluster settings, newest first"}, a.listVersions)
	registerJSON(a, endpoint{request: "GET " + c + "/export", role: adminauth.Admin, summary: "Get the cluster settings as YAML"}, a.exportConfig)
	registerJSON(a, endpoint{request: "GET " + c + "/schema", role: adminauth.Viewer, summary: "Describe all settings"}, func(context.Context, *struct{}) (adminapi.Page[config.Description], error) {
		return adminapi.Page[config.Description]{Items: config.Describe()}, nil
	})
	registerJSON(a, endpoint{request: "GET " + c + "/connector-forms", role: adminauth.Viewer, summary: "Describe the settings of each kind of connector"}, func(context.Context, *struct{}) (adminapi.Page[config.ConnectorForm], error) {
		return adminapi.Page[config.ConnectorForm]{Items: config.ConnectorForms()}, nil
	})
}

// ReadOnly returns a Failure with status 409, for a change of something that a file defines.
func ReadOnly(format string, args ...any) error {
	return &adminapi.Failure{Message: fmt.Sprintf(format, args...), Code: "read_only", Status: http.StatusConflict}
}

var errConfigChanged = &adminapi.Failure{Message: "another change of the settings came first; review the current version and try again", Code: "conflict", Status: http.StatusConflict}

// An Edit returns the next cluster settings.
type Edit func(current *configuration.State) (configuration.Content, error)

func (a *api) changeConfig(ctx context.Context, in *struct{ Body adminapi.ConfigChange }) (adminapi.ConfigResult, error) {
	c := &in.Body
	if len(c.Comment) > maxConfigComment {
		return adminapi.ConfigResult{}, Invalid("the comment is longer than %d bytes", maxConfigComment)
	}
	if c.DryRun {
		callerFromContext(ctx).addAuditField("dry_run", true)
	}
	p, result, err := a.propose(ctx, func(current *configuration.State) (configuration.Content, error) { return a.edit(current, c) })
	if err != nil {
		return result, err
	}
	if c.Settings != nil || c.Own {
		err = p.CheckOmissions(c.RunWithout)
	}
	if err != nil && !c.DryRun {
		return result, Invalid("%v", err)
	} else if err != nil { // the preview still shows the differences
		result.Warnings = append(result.Warnings, strings.Split(err.Error(), "\n")...)
	}
	if c.DryRun {
		return result, nil
	}
	p.Author, p.Comment = callerFromContext(ctx).describe(), c.Comment
	return result, a.commit(ctx, p, confirmationOf(c.Confirm, c.ConfirmRisks), &result)
}

// edit returns the settings that a request asks for. It completes c.RunWithout.
func (a *api) edit(current *configuration.State, c *adminapi.ConfigChange) (next configuration.Content, err error) {
	if c.Version != nil && *c.Version != current.Version.Number {
		return next, errConfigChanged
	}
	next = current.Clone()
	switch {
	case c.Settings != nil && c.Own || c.Rollback != nil && (c.Settings != nil || c.Own):
		return next, Invalid("set at most one of 'settings', 'own' and 'rollback'")
	case c.Settings != nil:
		clear(next.Settings)
		for key, value := range c.Settings {
			text, _ := json.Marshal(value) // it was decoded from JSON
			next.Settings[key] = string(text)
		}
		next.Settings.Unmask(current.Settings)
	case c.Own:
		own, err := a.Config.ReadOwn()
		if err == nil {
			err = own.Problem()
		}
		if err != nil {
			return next, Invalid("%v", err)
		}
		next, c.RunWithout = own.Clone(), slices.Concat(c.RunWithout, own.Config.Node.RunWithout)
	case c.Rollback != nil:
		old, found := current.FindVersion(*c.Rollback)
		// Version 0 stands for the defaults. A cluster never ran with it, because its first version
		// is 1.
		if !found || *c.Rollback == 0 && !current.Version.IsStandalone {
			return next, NotFound("version %d of the settings is not kept; to list the versions, run `millrace config history`", *c.Rollback)
		}
		next = old
		// A rollback does not change the settings that a standalone node's own file sets.
		for _, key := range current.Version.FileKeys {
			next.Settings[key] = current.Settings[key]
			if f, isFile := current.Files[key]; isFile {
				next.Files[key] = f
			}
		}
	}
	for _, key := range c.Unset {
		if next.Settings.Unset(key) {
			continue
		}
		if err := current.Settings.CheckKey(key); err != nil {
			return next, Invalid("%v", err)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(c.Set)) {
		if err := next.Settings.Set(key, c.Set[key]); err != nil {
			return next, Invalid("%v", err)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(c.Lists)) {
		if err := next.Settings.SetList(key, c.Lists[key]); err != nil {
			return next, Invalid("%v", err)
		}
	}
	if len(c.Lists) > 0 {
		next.Settings.Unmask(current.Settings)
	}
	names := next.Settings.WithoutQueues().Unresolved().Access
	return next, errors.Join(attachFile(next, configuration.UsersKey, names.Users, c.Users), attachFile(next, configuration.RulesKey, names.Rules, c.Rules))
}

// attachFile gives c the content of the file that a key names. The node never reads that file.
func attachFile(c configuration.Content, key, name string, text *string) error {
	switch {
	case name == "" && text != nil:
		return Invalid("%s: the request has the content of a file, but the setting does not name one", key)
	case name == "":
		delete(c.Files, key)
	case text != nil:
		c.Files[key] = configuration.NewFile(name, *text)
	case c.Files[key].Name != name:
		return Invalid("%s: the request lacks the content of %s", key, name)
	}
	return nil
}

// ChangeConfig validates a change of the cluster settings on all nodes, and applies it. It refuses
// a change whose risks or losses are not confirmed.
func (nc *NodeComponents) ChangeConfig(ctx context.Context, author string, given adminapi.Confirmation, edit Edit) (adminapi.ConfigResult, error) {
	p, result, err := nc.propose(ctx, edit)
	if err != nil {
		return result, err
	}
	p.Author = author
	return result, nc.commit(ctx, p, given, &result)
}

type checkConfigRequest struct{ Settings config.Document }

func (nc *NodeComponents) localCheckConfig(_ context.Context, q *checkConfigRequest) (*adminapi.ConfigCheck, error) {
	check, err := nc.Config.Check(q.Settings)
	if err != nil {
		check.Error = secrets.Mask(err.Error())
	}
	return &check, nil
}

// checkTimeout is how long a node may take to validate or apply settings.
const checkTimeout = 20 * time.Second

// propose validates a change on all nodes that respond, and returns it with its preview.
func (nc *NodeComponents) propose(ctx context.Context, edit Edit) (p *configuration.Proposal, result adminapi.ConfigResult, err error) {
	if nc.Member != nil {
		if err := nc.Replicas.Sync(ctx); err != nil {
			return nil, result, err
		}
	}
	current := nc.Config.Read()
	p = &configuration.Proposal{From: current}
	if p.Content, err = edit(current); err != nil {
		return nil, result, err
	}
	if nc.Member == nil {
		p.FileKeys = current.Version.FileKeys
	}
	if err := nc.checkFileKeys(p); err != nil {
		return nil, result, err
	}
	if err := p.CheckFiles(current.Content); err != nil {
		return nil, result, Invalid("%v", err)
	}
	all, missing, err := callNodes(ctx, nc, peerCall{method: "CheckConfig", timeout: checkTimeout}, &checkConfigRequest{p.Settings}, nc.localCheckConfig)
	if err = cmp.Or(err, nc.reportProblems(all)); err != nil {
		return nil, result, err
	}
	// A new reference must be allowed by every node, so it is rejected while a node is down. The
	// references of the kept versions are exempt, so that a rollback still works then.
	known := map[config.Reference]string{}
	for _, v := range current.Versions() {
		maps.Copy(known, v.Settings.References())
	}
	for r, key := range p.Settings.References() {
		if known[r] == "" && len(missing) > 0 {
			text := fmt.Sprintf("%s: every node must allow the %s %s; try again when all nodes are up, or remove those that are gone", key, r.Kind, r.Name)
			return nil, result, &adminapi.Failure{Message: text, Code: "unavailable", Missing: missing, Status: http.StatusServiceUnavailable}
		}
	}
	excess := 0
	for _, r := range all {
		excess, p.Config = excess+r.value.Excess, cmp.Or(p.Config, r.value.Config)
	}
	number := current.Version.Number
	result = adminapi.ConfigResult{Previous: number, Version: number, Changes: append([]config.Change{}, current.Diff(p.Content)...), Missing: missing}
	if result.Losses, err = nc.Config.Store().ListLosses(p); err != nil {
		return nil, result, Invalid("%s", stripPackagePrefixes(err.Error()))
	}
	if excess > 0 {
		result.Losses = append(result.Losses, fmt.Sprintf("lets new messages displace %d messages that sessions have queued", excess))
	}
	if c := callerFromContext(ctx); nc.locksOut(p, c) {
		result.Losses = append(result.Losses, describeLockout(c))
	}
	if err := checkEditedConnectors(p); err != nil {
		return nil, result, err
	}
	result.Risks = slices.Concat(nc.listInheritedBacklogs(p), nc.listDeclaredExposures(p), p.ListRisks())
	if result.Warnings, err = nc.reviewPasswordFile(ctx, p); err != nil {
		return nil, result, err
	}
	for _, key := range current.Settings.ListLiteralSecrets(p.Settings) {
		remedy := "a reference such as ${file:PATH}"
		if strings.HasSuffix(key, ".headers") && strings.HasPrefix(key, "connectors.") {
			remedy = "header_files"
		}
		result.Warnings = append(result.Warnings, key+" has a literal secret, which is stored on each node and in backups; to avoid that, use "+remedy)
	}
	return p, result, nil
}

// checkFileKeys returns an error if a proposal changes what the file of a standalone node sets.
// That includes a key that the file has gained since the last reload. It would otherwise count as a
// setting from the API, and outlive its removal from the file.
func (nc *NodeComponents) checkFileKeys(p *configuration.Proposal) error {
	changes := func(key string) bool {
		return p.Settings[key] != p.From.Settings[key] || p.Files[key] != p.From.Files[key]
	}
	if i := slices.IndexFunc(p.FileKeys, changes); i >= 0 {
		return ReadOnly("%s is set by the node's own configuration; change it there, and run `millrace reload`", p.FileKeys[i])
	} else if nc.Member != nil {
		return nil
	}
	// If the file cannot be read, it cannot be reloaded either, so its new keys are ignored.
	if own, err := nc.Config.ReadOwn(); err == nil {
		for _, key := range slices.Sorted(maps.Keys(own.Settings)) {
			if changes(key) {
				return ReadOnly("%s is set by the node's own configuration; to apply that, run `millrace reload`", key)
			}
		}
	}
	return nil
}

// reportProblems returns the validation errors of the nodes, or nil. It names the nodes unless all
// agree.
func (nc *NodeComponents) reportProblems(all []nodeResponse[adminapi.ConfigCheck]) error {
	var lines []string
	for _, r := range all {
		if !slices.ContainsFunc(all, func(other nodeResponse[adminapi.ConfigCheck]) bool { return other.value.Error != r.value.Error }) && r.value.Error != "" {
			return Invalid("%s", r.value.Error)
		}
		for line := range strings.Lines(r.value.Error) {
			lines = append(lines, r.node+": "+strings.TrimSpace(line))
		}
	}
	if len(lines) == 0 {
		return nil
	}
	return Invalid("%s", strings.Join(lines, "\n"))
}

// commit applies a proposal, and completes its preview.
func (nc *NodeComponents) commit(ctx context.Context, p *configuration.Proposal, given adminapi.Confirmation, result *adminapi.ConfigResult) (err error) {
	if text := result.Unconfirmed(given); text != "" {
		return unconfirmed(text)
	}
	if result.Version, err = nc.Config.Store().Commit(ctx, p); errors.Is(err, catalog.ErrOutdated) {
		return errConfigChanged
	} else if err != nil {
		return err
	}
	callerFromContext(ctx).addAuditField("version", result.Version)
	nc.Config.Apply(false)
	nc.Replicas.AwaitNodes(ctx)
	// If the settings are unchanged, the nodes reread their secrets and files, which may have
	// changed. The error is ignored, because at least this node responds.
	request := &configStatusRequest{Rereads: result.Version == result.Previous}
	all, missing, _ := callNodes(ctx, nc, peerCall{method: "ConfigStatus", timeout: checkTimeout}, request, nc.localConfigStatus)
	result.Missing = missing
	for _, r := range all {
		result.Nodes = append(result.Nodes, *r.value)
		if r.value.Version < result.Version {
			noteUnconfirmed(ctx, r.node)
		}
	}
	return nil
}

type configStatusRequest struct{ Rereads bool }

func (nc *NodeComponents) localConfigStatus(_ context.Context, q *configStatusRequest) (*adminapi.ConfigStatus, error) {
	if q.Rereads {
		nc.Config.Apply(true)
	}
	return nc.Config.Status(), nil
}

// setKeys changes single settings for a request that is about something else, such as a queue.
func (a *api) setKeys(ctx context.Context, given adminapi.Confirmation, values config.Document) error {
	_, err := a.ChangeConfig(ctx, callerFromContext(ctx).describe(), given, func(current *configuration.State) (configuration.Content, error) {
		next := current.Clone()
		maps.Copy(next.Settings, values)
		return next, nil
	})
	return err
}

func (a *api) listVersions(context.Context, *struct{}) (page adminapi.Page[adminapi.ConfigVersion], err error) {
	current := a.Config.Read()
	page.Items = []adminapi.ConfigVersion{}
	for _, v := range current.Versions() {
		item := adminapi.ConfigVersion{Version: v.Number, Time: a.date(v.Time), Author: v.Author, Comment: v.Comment, Changes: []config.Change{}}
		if previous, found := current.FindVersion(v.Number - 1); found {
			content, _ := current.FindVersion(v.Number)
			item.Changes = append(item.Changes, previous.Diff(content)...)
		}
		page.Items = append(page.Items, item)
	}
	return page, nil
}

func (a *api) exportConfig(_ context.Context, in *struct {
	Version uint64 `query:"version" doc:"An earlier version. The default is the current one."`
}) (out adminapi.ConfigExport, err error) {
	current := a.Config.Read()
	out.Version = cmp.Or(in.Version, current.Version.Number)
	content, found := current.FindVersion(out.Version)
	if !found {
		return out, NotFound("version %d of the settings is not kept", out.Version)
	}
	// The catalog lacks the files that a standalone node's own configuration names, but
	// current.Content includes them.
	if out.Version == current.Version.Number {
		content = current.Content
	}
	var text bytes.Buffer
	fmt.Fprintf(&text, "# Version %d of the cluster settings\n", out.Version)
	rules := content.Files[configuration.RulesKey]
	if out.HasHashes = content.Files[configuration.UsersKey].Text != "" || access.RedactRules(rules.Text, rules.Name) != rules.Text; out.HasHashes {
		text.WriteString("# This file contains password hashes. Store it securely.\n")
	}
	err = content.Settings.WriteYAML(&text, content.Texts())
	out.Text = text.String()
	return out, err
}
