/* Asks the browser wallet to sign the payment or decision on this page (EIP-712), then submits the form with the signature. */
(() => {
  "use strict";

  const form = document.getElementById("sign");
  const statusElement = document.getElementById("said");
  const wallet = window.ethereum;
  const showStatus = (text) => {
    statusElement.textContent = text;
  };

  if (!wallet) {
    showStatus(
      `No wallet was found in this browser. Install one that holds your key, or use the command ${form.dataset.command || "tallystick pay"}.`,
    );
    return;
  }
  showStatus("");

  /* Wallets sign only for their active chain. Switching fails with error 4902 if the wallet does not know this one. */
  async function switchChain(chainId) {
    if ((await wallet.request({ method: "eth_chainId" })) === chainId) return;
    await wallet.request({ method: "wallet_switchEthereumChain", params: [{ chainId }] });
  }

  form.addEventListener("submit", async (event) => {
    if (form.elements.signature.value) return;
    event.preventDefault();
    const button = form.querySelector("button");
    button.disabled = true;
    try {
      showStatus("Confirm the request in your wallet.");
      const [address] = await wallet.request({ method: "eth_requestAccounts" });
      await switchChain(form.dataset.chain);
      form.elements.signature.value = await wallet.request({
        method: "eth_signTypedData_v4",
        params: [address, form.dataset.typed],
      });
      showStatus("Signed. Submitting…");
      form.requestSubmit();
    } catch (error) {
      const isUnknownChain = error && error.code === 4902;
      showStatus(
        isUnknownChain
          ? `Your wallet does not know this network. Add it with chain ID ${Number(form.dataset.chain)} and the RPC URL of your bank’s “tallystick web3 run” service.`
          : `Nothing was signed: ${(error && error.message) || error}`,
      );
      button.disabled = false;
    }
  });
})();
