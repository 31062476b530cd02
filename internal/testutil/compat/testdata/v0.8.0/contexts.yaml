current: private
contexts:
    direct:
        endpoints:
            - 127.0.0.1:7001
    private:
        endpoints:
            - 127.0.0.2:7001
---
ssh_contexts:
    - private
