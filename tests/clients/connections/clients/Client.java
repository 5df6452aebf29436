// The fabric8 client for balancers.py: Client URL NAME. README.md describes a round.

import io.fabric8.kubernetes.api.model.ConfigMap;
import io.fabric8.kubernetes.api.model.ConfigMapBuilder;
import io.fabric8.kubernetes.client.Config;
import io.fabric8.kubernetes.client.ConfigBuilder;
import io.fabric8.kubernetes.client.KubernetesClient;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import io.fabric8.kubernetes.client.KubernetesClientException;
import java.util.Scanner;

public class Client {
  /** Retries are off, because they would hide errors. */
  static KubernetesClient connect(String url, String token) {
    var config = new ConfigBuilder(Config.empty()).withMasterUrl(url).withOauthToken(token).withNamespace("default")
        .withTrustCerts().withDisableHostnameVerification().withRequestTimeout(30_000).withRequestRetryBackoffLimit(0);
    return new KubernetesClientBuilder().withConfig(config.build()).build();
  }

  static ConfigMap buildConfigMap(String name, String round) {
    return new ConfigMapBuilder().withNewMetadata().withName(name).endMetadata()
        .addToData("round", round).addToData("text", "x".repeat(20_000)).build();
  }

  static void report(String action, Throwable error) {
    error.printStackTrace();
    var code = error instanceof KubernetesClientException known ? known.getCode() : 0;
    System.out.println(action + ": " + (code > 0 ? code : "connection failed"));
  }

  public static void main(String[] arguments) throws InterruptedException {
    var name = arguments[1];
    var admin = connect(arguments[0], "admin");
    var user = connect(arguments[0], "user");
    admin.resource(buildConfigMap(name, "none")).create();
    var informer = admin.configMaps().withName(name).runnableInformer(0).exceptionHandler((started, error) -> {
      report("watch", error);
      return true;
    }).run();

    for (var input = new Scanner(System.in); input.hasNextLine(); System.out.println("done")) {
      var round = input.nextLine();
      try {
        user.resource(buildConfigMap(name, round)).create();
        System.out.println("forbidden write: accepted");
      } catch (KubernetesClientException error) {
        if (error.getCode() != 403) {
          report("forbidden write", error);
        }
      }

      try {
        admin.resource(buildConfigMap(name, round)).update();
      } catch (KubernetesClientException error) {
        report("write", error);
        continue;
      }
      var deadline = System.currentTimeMillis() + 30_000;
      while (informer.getStore().list().stream().noneMatch(map -> round.equals(map.getData().get("round")))) {
        if (System.currentTimeMillis() > deadline) {
          System.out.println("watch: no event");
          break;
        }
        Thread.sleep(20);
      }
    }
    System.exit(0);
  }
}
