package quorate;

import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.BrokerRegistrationRequestData;
import org.apache.kafka.common.message.CreateAclsRequestData;
import org.apache.kafka.common.message.CreateAclsResponseData.AclCreationResult;
import org.apache.kafka.common.message.DeleteAclsRequestData;
import org.apache.kafka.common.message.DeleteAclsResponseData.DeleteAclsFilterResult;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.AbstractRequest;
import org.apache.kafka.common.requests.AbstractResponse;
import org.apache.kafka.common.requests.ApiError;
import org.apache.kafka.common.requests.BrokerRegistrationRequest;
import org.apache.kafka.common.requests.BrokerRegistrationResponse;
import org.apache.kafka.common.requests.CreateAclsRequest;
import org.apache.kafka.common.requests.CreateAclsResponse;
import org.apache.kafka.common.requests.DeleteAclsRequest;
import org.apache.kafka.common.requests.DeleteAclsResponse;
import org.apache.kafka.common.requests.IncrementalAlterConfigsRequest;
import org.apache.kafka.common.requests.IncrementalAlterConfigsResponse;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.metadata.BrokerRegistrationReply;
import org.apache.kafka.server.authorizer.AclCreateResult;
import org.apache.kafka.server.authorizer.AclDeleteResult;

/** Sends the changes as requests that tests make by calling methods of Kafka's controller. */
record ControllerClient(int port) {
    private static final int ATTEMPTS_MAX = 200;

    CompletableFuture<BrokerRegistrationReply> registerBroker(BrokerRegistrationRequestData request) throws Exception {
        var response = ((BrokerRegistrationResponse) call(new BrokerRegistrationRequest.Builder(request).build())).data();
        if (response.errorCode() != Errors.NONE.code()) {
            return CompletableFuture.failedFuture(Errors.forCode(response.errorCode()).exception());
        }
        return CompletableFuture.completedFuture(new BrokerRegistrationReply(response.brokerEpoch()));
    }

    CompletableFuture<Map<ConfigResource, ApiError>> alterConfigs(
            Map<ConfigResource, Map<String, Map.Entry<AlterConfigOp.OpType, String>>> changes, boolean validateOnly)
            throws Exception {
        var operations = new HashMap<ConfigResource, Collection<AlterConfigOp>>();
        changes.forEach((resource, keys) -> operations.put(resource, keys.entrySet().stream()
                .map(key -> new AlterConfigOp(new ConfigEntry(key.getKey(), key.getValue().getValue()), key.getValue().getKey()))
                .toList()));

        var request = new IncrementalAlterConfigsRequest.Builder(operations.keySet(), operations, validateOnly).build();
        var response = (IncrementalAlterConfigsResponse) call(request);
        return CompletableFuture.completedFuture(IncrementalAlterConfigsResponse.fromResponseData(response.data()));
    }

    List<CompletableFuture<AclCreateResult>> createAcls(List<AclBinding> acls) throws Exception {
        var request = new CreateAclsRequestData().setCreations(acls.stream().map(CreateAclsRequest::aclCreation).toList());
        var response = (CreateAclsResponse) call(new CreateAclsRequest.Builder(request).build());
        return response.results().stream().map(ControllerClient::toResult).map(CompletableFuture::completedFuture).toList();
    }

    private static AclCreateResult toResult(AclCreationResult result) {
        Errors error = Errors.forCode(result.errorCode());
        return error == Errors.NONE ? AclCreateResult.SUCCESS : new AclCreateResult(error.exception(result.errorMessage()));
    }

    List<CompletableFuture<AclDeleteResult>> deleteAcls(List<AclBindingFilter> filters) throws Exception {
        var request = new DeleteAclsRequestData().setFilters(filters.stream().map(DeleteAclsRequest::deleteAclsFilter).toList());
        var response = (DeleteAclsResponse) call(new DeleteAclsRequest.Builder(request).build());
        return response.filterResults().stream().map(ControllerClient::toResult).map(CompletableFuture::completedFuture).toList();
    }

    private static AclDeleteResult toResult(DeleteAclsFilterResult result) {
        Errors error = Errors.forCode(result.errorCode());
        if (error != Errors.NONE) {
            return new AclDeleteResult(error.exception(result.errorMessage()));
        }
        var deleted = result.matchingAcls().stream().map(DeleteAclsResponse::aclBinding);
        return new AclDeleteResult(deleted.map(AclDeleteResult.AclBindingDeleteResult::new).toList());
    }

    /** Retries while the controller is not active yet. */
    private AbstractResponse call(AbstractRequest request) throws IOException, InterruptedException {
        for (int attempt = 1; ; attempt++) {
            AbstractResponse response = send(request);
            if (attempt == ATTEMPTS_MAX || !response.errorCounts().containsKey(Errors.NOT_CONTROLLER)) {
                return response;
            }
            Thread.sleep(50);
        }
    }

    private AbstractResponse send(AbstractRequest request) throws IOException {
        var header = new RequestHeader(request.apiKey(), request.version(), "kafka-tests", 1);
        ByteBuffer body = request.serializeWithHeader(header);
        ByteBuffer frame = ByteBuffer.allocate(Integer.BYTES + body.remaining()).putInt(body.remaining()).put(body);

        try (var socket = new Socket("localhost", port)) {
            socket.getOutputStream().write(frame.array());
            var in = new DataInputStream(socket.getInputStream());
            return AbstractResponse.parseResponse(ByteBuffer.wrap(in.readNBytes(in.readInt())), header);
        }
    }
}
