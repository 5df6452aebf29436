// fabric8, the client of Strimzi, Spark, Flink and Jenkins, with the kubeconfig as it was written. Its watches use
// websockets. DIR is the folder of a local cluster, whose first member this kills.

import static java.util.concurrent.TimeUnit.SECONDS;

import io.fabric8.kubernetes.api.model.ConfigMap;
import io.fabric8.kubernetes.api.model.ConfigMapBuilder;
import io.fabric8.kubernetes.client.KubernetesClient;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import io.fabric8.kubernetes.client.extended.leaderelection.LeaderCallbacks;
import io.fabric8.kubernetes.client.extended.leaderelection.LeaderElectionConfigBuilder;
import io.fabric8.kubernetes.client.extended.leaderelection.resourcelock.LeaseLock;
import io.fabric8.kubernetes.client.informers.ResourceEventHandler;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

public final class Suite {
  private static final String NAMESPACE = "default";
  private static final BlockingQueue<String> EVENTS = new LinkedBlockingQueue<>();

  public static void main(String[] arguments) throws Exception {
    var builder = new KubernetesClientBuilder().editOrNewConfig().withRequestRetryBackoffLimit(40).endConfig();
    try (KubernetesClient client = builder.build()) {
      runPod(client);
      lead(client);
      informAcrossRestart(client);
    }
  }

  private static void runPod(KubernetesClient client) {
    client.run().inNamespace(NAMESPACE).withName("app").withImage("registry.example/app").done();
    var pod = client.pods().inNamespace(NAMESPACE).withName("app");
    System.out.println(pod.waitUntilReady(60, SECONDS).getStatus().getPhase());

    pod.withTimeout(60, SECONDS).delete();
    System.out.println("then " + pod.get());
  }

  private static void lead(KubernetesClient client) throws Exception {
    var config =
        new LeaderElectionConfigBuilder()
            .withName("suite")
            .withLock(new LeaseLock(NAMESPACE, "java", "first"))
            .withLeaseDuration(Duration.ofSeconds(60))
            .withRenewDeadline(Duration.ofSeconds(40))
            .withRetryPeriod(Duration.ofSeconds(2))
            .withLeaderCallbacks(new LeaderCallbacks(() -> EVENTS.add("leads"), () -> {}, name -> {}))
            .build();
    var election = client.leaderElector().withConfig(config).build().start();
    printEvent();
    election.cancel(true);
  }

  private static void informAcrossRestart(KubernetesClient client) throws Exception {
    var maps = client.configMaps().inNamespace(NAMESPACE);
    var informer = maps.withName("menu").inform(new Recorder());
    maps.resource(menu("soup")).create();
    printEvent();

    String process = Files.readString(Path.of(System.getenv("DIR"), "m1", "pid")).trim();
    ProcessHandle.of(Long.parseLong(process)).orElseThrow().destroyForcibly();
    maps.resource(menu("crème brûlée")).forceConflicts().serverSideApply();
    printEvent();

    maps.withName("menu").delete();
    printEvent();
    informer.close();
  }

  private static ConfigMap menu(String dish) {
    return new ConfigMapBuilder().withNewMetadata().withName("menu").endMetadata().addToData("dish", dish).build();
  }

  private static void printEvent() throws InterruptedException {
    System.out.println(EVENTS.poll(80, SECONDS));
  }

  private static final class Recorder implements ResourceEventHandler<ConfigMap> {
    @Override
    public void onAdd(ConfigMap map) {
      EVENTS.add("added " + map.getData());
    }

    @Override
    public void onUpdate(ConfigMap old, ConfigMap map) {
      EVENTS.add("updated " + map.getData());
    }

    @Override
    public void onDelete(ConfigMap map, boolean isStateUnknown) {
      EVENTS.add(isStateUnknown ? "missed the deletion" : "deleted");
    }
  }
}
