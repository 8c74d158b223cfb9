package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/cluster"
)

// kubernetesCommand is what a Job of the Helm chart runs before anything is installed or changed.
func kubernetesCommand() *cobra.Command {
	var o kubernetesSetupJob
	var account, scheme string
	c := &cobra.Command{
		Use: "kubernetes NAME", Hidden: true, Args: takes(1, 1),
		Short: "Prepare a namespace for what the Helm chart is about to do: make its Secret, take nodes out that are to go",
		RunE: func(c *cobra.Command, args []string) error {
			ctx, stop := interruptible(c)
			defer stop()
			api, err := inCluster(account)
			if err != nil {
				return err
			}
			o.name, o.call = args[0], queueOptions{ctx: ctx, out: c.OutOrStdout(), errs: c.ErrOrStderr()}
			o.call.url = fmt.Sprintf("%[1]s://%[2]s-0.%[2]s-nodes:18083", scheme, o.name)
			return o.run(api)
		},
	}
	c.Flags().StringVar(&o.secret, "secret", "", "`name` of the Secret; it is left alone if it is there")
	c.Flags().StringVar(&scheme, "scheme", "http", "how the nodes' admin listeners are spoken to")
	c.Flags().IntVar(&o.replicas, "replicas", 0, "how many nodes there are to be")
	c.Flags().StringVar(&account, "account", "/var/run/secrets/kubernetes.io/serviceaccount", "`folder` of the service account")
	return c
}

// kubernetesSetupJob is one run of the Job that prepares a cluster in Kubernetes.
type kubernetesSetupJob struct {
	name, secret string
	replicas     int
	call         queueOptions // to the first node, which stays
}

func (o *kubernetesSetupJob) run(api *kubernetesAPI) error {
	token, err := o.makeSecret(api)
	if err != nil {
		return fmt.Errorf("secret %s: %w", o.secret, err)
	}
	var set struct {
		Spec struct{ Replicas int }
	}
	switch err := api.do(o.call.ctx, http.MethodGet, "/apis/apps/v1", "statefulsets/"+o.name, nil, &set); {
	case errors.Is(err, fs.ErrNotExist): // this is the first installation
		return nil
	case err != nil:
		return err
	}
	o.call.token = token
	for i := set.Spec.Replicas - 1; i >= o.replicas; i-- {
		if err := o.takeOut(api, fmt.Sprintf("%s-%d", o.name, i)); err != nil {
			return err
		}
	}
	return nil
}

// makeSecret gives the admin token of the Secret, which it makes if there is none.
func (o *kubernetesSetupJob) makeSecret(api *kubernetesAPI) (token string, err error) {
	type secret struct {
		Metadata map[string]any    `json:"metadata"`
		Data     map[string][]byte `json:"data"`
	}
	var s secret
	err = api.do(o.call.ctx, http.MethodGet, "/api/v1", "secrets/"+o.secret, nil, &s)
	if !errors.Is(err, fs.ErrNotExist) {
		return string(s.Data["admin-token"]), err
	}
	dir, err := os.MkdirTemp("", "millrace-")
	if err != nil {
		return "", err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if err := cluster.MakeCertificates(dir, time.Now()); err != nil {
		return "", err
	}
	s = secret{map[string]any{"name": o.secret}, map[string][]byte{"admin-token": []byte(rand.Text())}}
	for _, name := range []string{cluster.FileCA, cluster.FileCert, cluster.FileKey} {
		if s.Data[name], err = os.ReadFile(filepath.Join(dir, name)); err != nil {
			return "", err
		}
	}
	fmt.Fprintf(o.call.out, "made secret %s\n", o.secret)
	return string(s.Data["admin-token"]), api.do(o.call.ctx, http.MethodPost, "/api/v1", "secrets", &s, nil)
}

// takeOut has others take what a node keeps. Its disk, of which nothing is needed then, goes with
// its pod: a node that comes in its place begins with an empty one.
func (o *kubernetesSetupJob) takeOut(api *kubernetesAPI, node string) error {
	n, err := o.call.node(node)
	if errors.Is(err, errNoNode) { // it was taken out before, or has never joined
		return nil
	}
	if err == nil {
		err = o.call.remove(n, "")
	}
	if err != nil {
		return fmt.Errorf("node %s cannot go: %w", node, err)
	}
	fmt.Fprintf(o.call.out, "others have what node %s kept\n", node)
	err = api.do(o.call.ctx, http.MethodDelete, "/api/v1", "persistentvolumeclaims/data-"+node, nil, nil)
	if errors.Is(err, fs.ErrNotExist) { // it has no disk
		return nil
	}
	return err
}

// kubernetesAPI is the API server of the cluster that a pod runs in, for one namespace.
type kubernetesAPI struct {
	client    http.Client
	server    string
	namespace string
	token     string
}

// inCluster finds it as a pod does, by its environment and the folder of its service account.
func inCluster(account string) (*kubernetesAPI, error) {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" {
		return nil, errors.New("this is for a pod: the Helm chart runs it")
	}
	var files [2][]byte
	for i, name := range []string{"token", "namespace"} {
		var err error
		if files[i], err = os.ReadFile(filepath.Join(account, name)); err != nil {
			return nil, err
		}
	}
	pool, err := authorities("service account", filepath.Join(account, "ca.crt"))
	if err != nil {
		return nil, err
	}
	return &kubernetesAPI{
		client: http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}}},
		server: "https://" + net.JoinHostPort(host, port), token: string(files[0]), namespace: string(files[1]),
	}, nil
}

// do asks for an object of the namespace; fs.ErrNotExist: there is none.
func (k *kubernetesAPI) do(ctx context.Context, method, group, object string, in, out any) error {
	body, err := jsonBody(in)
	if err != nil {
		return err
	}
	r, err := http.NewRequestWithContext(ctx, method, fmt.Sprintf("%s%s/namespaces/%s/%s", k.server, group, k.namespace, object), body)
	if err != nil {
		return err
	}
	r.Header.Set("Authorization", "Bearer "+k.token)
	r.Header.Set("Content-Type", "application/json")
	answer, err := k.client.Do(r)
	if err != nil {
		return err
	}
	defer func() { _ = answer.Body.Close() }()
	switch {
	case answer.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%s: %w", object, fs.ErrNotExist)
	case answer.StatusCode/100 != 2:
		var why struct{ Message string }
		_ = json.NewDecoder(answer.Body).Decode(&why) // the status says enough without it
		return fmt.Errorf("%s %s: %s: %s", method, object, answer.Status, why.Message)
	case out == nil:
		return nil
	}
	return json.NewDecoder(answer.Body).Decode(out)
}
