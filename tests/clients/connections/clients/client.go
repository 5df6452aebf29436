// The client-go client for balancers.py: client URL NAME. README.md describes a round.
// It is built with the dependencies of tests/clients/operator.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/util/wait"
	typed "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
)

var url, name = os.Args[1], os.Args[2]

func connect(token string) *typed.CoreV1Client {
	tls := rest.TLSClientConfig{Insecure: true}
	return typed.NewForConfigOrDie(&rest.Config{Host: url, BearerToken: token, QPS: -1, TLSClientConfig: tls})
}

func buildConfigMap(round string) *core.ConfigMap {
	data := map[string]string{"round": round, "text": strings.Repeat("x", 20_000)}
	return &core.ConfigMap{ObjectMeta: meta.ObjectMeta{Name: name}, Data: data}
}

func report(action string, err error) {
	log.Print(action, ": ", err)
	if status, ok := err.(errors.APIStatus); ok {
		fmt.Printf("%s: %d\n", action, status.Status().Code)
	} else {
		fmt.Printf("%s: %T\n", action, err)
	}
}

func runRound(admin, user typed.ConfigMapInterface, seen cache.Store, round string) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if _, err := user.Create(ctx, buildConfigMap(round), meta.CreateOptions{}); !errors.IsForbidden(err) {
		report("forbidden write", err)
	}
	if _, err := admin.Update(ctx, buildConfigMap(round), meta.UpdateOptions{}); err != nil {
		report("write", err)
		return
	}

	hasArrived := func(context.Context) (bool, error) {
		object, exists, err := seen.GetByKey("default/" + name)
		return exists && object.(*core.ConfigMap).Data["round"] == round, err
	}
	if wait.PollUntilContextCancel(ctx, 20*time.Millisecond, true, hasArrived) != nil {
		fmt.Println("watch: no event")
	}
}

func main() {
	admin, user, ctx := connect("admin"), connect("user"), context.Background()
	if _, err := admin.ConfigMaps("default").Create(ctx, buildConfigMap("none"), meta.CreateOptions{}); err != nil {
		log.Fatal(err)
	}
	selector := fields.OneTermEqualSelector("metadata.name", name)
	source := cache.NewListWatchFromClient(admin.RESTClient(), "configmaps", "default", selector)
	informer := cache.NewSharedInformer(source, &core.ConfigMap{}, 0)
	if err := informer.SetWatchErrorHandler(func(_ *cache.Reflector, err error) { report("watch", err) }); err != nil {
		log.Fatal(err)
	}
	go informer.RunWithContext(ctx)

	for input := bufio.NewScanner(os.Stdin); input.Scan(); fmt.Println("done") {
		runRound(admin.ConfigMaps("default"), user.ConfigMaps("default"), informer.GetStore(), input.Text())
	}
}
